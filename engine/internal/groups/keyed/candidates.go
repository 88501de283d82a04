package keyed

import (
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/spill"
)

// A candidate stands for a queue that has no rank yet. It names a message before which the queue cannot rank, under any settings.
type candidate struct {
	candidateID
	candidateOf
}

type candidateID struct {
	dep uint64
	position
}

// A position orders either undelivered messages, whose due is 0, or retries.
type position struct {
	due     spill.Time
	message queuedMessage
}

var nowhere = position{message: none}

func (p position) before(o position) bool {
	return p.due < o.due || p.due == o.due && p.message < o.message
}

type candidateOf struct {
	key      uint64
	appended int64 // the cluster time of an undelivered message's block
}

func (c *candidate) rank(g *group.Group) group.Rank {
	if c.due != 0 {
		return group.Rank{At: c.due.Int(), Off: c.message.offset()}
	}
	return freshRank(g.Keys.DeliverableFrom(c.appended), c.message)
}

// candidateSet finds the first candidate of any scope, whichever deployments the group excludes.
type candidateSet struct {
	all spill.Tree[candidateID, candidateOf]
	// firsts has the deployment of each candidate that is its deployment's first. It is empty while all are of dep.
	firsts spill.Tree[position, uint64]
	dep    uint64
	// front caches the result of firstOf, which every delivery needs, while hasFront is set.
	front    candidate
	hasFront bool
}

func (s *candidateSet) usePool(p *spill.Pool) { s.all.Pool, s.firsts.Pool = p, p }

func (s *candidateSet) mixed() bool { return s.firsts.Len() > 0 }

func (s *candidateSet) clear() {
	s.hasFront = false
	s.all.Clear()
	s.firsts.Clear()
}

func (s *candidateSet) add(c candidate) {
	if s.all.Len() == 0 {
		s.dep = c.dep
	}
	if !s.mixed() && c.dep != s.dep {
		s.listFirst(s.dep)
	}
	if s.mixed() {
		if old, had := s.firstOf(c.dep); !had || c.before(old.position) {
			s.firsts.Put(c.position, c.dep)
			if had {
				s.firsts.Delete(old.position)
			}
		}
	}
	s.all.Put(c.candidateID, c.candidateOf)
	s.hasFront = false
}

// addAll adds undelivered messages, which are in log order.
func (s *candidateSet) addAll(entries []entry) {
	for len(entries) > 0 {
		run := 1
		for run < len(entries) && entries[run].dep == entries[0].dep {
			run++
		}
		s.add(entries[0].candidate()) // only this one can be its deployment's first
		s.all.PutAll(run-1, func(i int) (candidateID, candidateOf) {
			c := entries[1+i].candidate()
			return c.candidateID, c.candidateOf
		})
		entries = entries[run:]
	}
}

func (s *candidateSet) remove(id candidateID) {
	s.hasFront = s.hasFront && s.front.candidateID != id
	if _, had := s.all.Delete(id); !had || !s.mixed() {
		return
	}
	if _, first := s.firsts.Delete(id.position); first {
		s.listFirst(id.dep)
	}
}

func (s *candidateSet) listFirst(dep uint64) {
	if c, ok := s.firstOf(dep); ok {
		s.firsts.Put(c.position, dep)
	}
}

func (s *candidateSet) firstOf(dep uint64) (candidate, bool) {
	if !s.hasFront || s.front.dep != dep {
		id, of, ok := s.all.Ceiling(candidateID{dep: dep})
		s.front, s.hasFront = candidate{id, of}, ok && id.dep == dep
	}
	return s.front, s.hasFront
}

// deployments visits the deployments of a scope that may have candidates, in the order of their first ones.
func (s *candidateSet) deployments(g *group.Group, scope uint64, visit func(dep uint64) bool) {
	switch {
	case s.all.Len() == 0:
	case !s.mixed():
		if scope == s.dep || scope == 0 && !g.Cursors.Excluded(s.dep) {
			visit(s.dep)
		}
	case scope != 0:
		visit(scope)
	default:
		for at, dep, ok := s.firsts.First(); ok && (g.Cursors.Excluded(dep) || visit(dep)); {
			at, dep, ok = s.firsts.After(at)
		}
	}
}

func (s *candidateSet) first(g *group.Group, scope uint64) (c candidate, ok bool) {
	s.deployments(g, scope, func(dep uint64) bool {
		c, ok = s.firstOf(dep)
		return false
	})
	return c, ok
}

// last returns a scope's last candidate. It considers a bounded number of deployments.
func (s *candidateSet) last(g *group.Group, scope uint64) (c candidate, found bool) {
	left := group.SkipsMax
	s.deployments(g, scope, func(dep uint64) bool {
		id, of, ok := s.all.Before(candidateID{dep, position{order.Endless, none}})
		if ok && id.dep == dep && (!found || c.before(id.position)) {
			c, found = candidate{id, of}, true
		}
		left--
		return left > 0
	})
	return c, found
}
