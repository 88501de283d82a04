package group

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
)

// LargeGroups lists the groups whose deferred work could hold up other topics if one command had to do it all. It is
// local to a node.
//
// A command folds its group to completion, because its result must not depend on how far a replica has got. So the
// leader holds a lone one back while that would take more than a step, and Fold does the work.
type LargeGroups struct {
	gs     *Set
	groups []*Group
	topics atomic.Pointer[proto.LargeTopics]
	// quietUntil is the time before which no group has a cleanup and no large one needs folding, as of the last entry.
	quietUntil atomic.Int64
	// unfolded is set if the last entry used up largeFoldMax.
	unfolded atomic.Bool
}

// listing is how LargeGroups lists a group. The zero value is that of a small group.
type listing struct {
	topic  string
	large  bool
	traits proto.LargeTraits
}

const (
	// largeFoldMax bounds the events of large groups that one log entry folds unasked.
	largeFoldMax = 8192
	// largeFoldLag is how long, in ms, such an event waits before it asks for an entry.
	largeFoldLag = 250
)

// Large reports whether the group was large at the last LargeGroups.Weigh.
func (g *Group) Large() bool { return g.listed.large }

// Overdue reports whether folding the group up to now would take more than a step.
func (g *Group) Overdue(now int64) bool {
	return g.Large() && g.Rules().WorksInSteps && g.Unacked.FoldExceeds(now, g.set.stepSize())
}

// Busy reports whether the group needs further log entries before it can deliver.
func (g *Group) Busy() bool { return g.Cleanup.Active() || g.Overdue(g.now()) }

// Weigh decides whether a group is large.
func (s *LargeGroups) Weigh(g *Group) {
	size, most := g.Unacked.Len(), s.gs.Store.ScanLimit()/8
	if x := g.Keys.index; x != nil {
		size += x.Size()
	}
	if g.Large() {
		most /= 2
	}
	var l listing
	if size > most || g.Rates.sorting() || g.Cleanup.Active() || g.Cleanup.needsSteps(g.Unacked.Len()) {
		l = listing{large: true, topic: g.Topic.Name}
		if g.Keyed() {
			l.traits |= proto.LargeKeyed
		}
		if g.Deployments.RestoresInSteps() {
			l.traits |= proto.LargeAside
		}
	}
	s.list(g, l)
}

func (s *LargeGroups) list(g *Group, l listing) {
	if g.listed == l || s.gs.Store.Fork != nil {
		return
	}
	if !l.large {
		s.groups = without(s.groups, g)
	} else if !g.Large() {
		s.groups = append(s.groups, g)
	}
	g.listed = l
	topics := proto.LargeTopics{}
	for _, o := range s.groups {
		topics[o.listed.topic] |= o.listed.traits
	}
	s.topics.Store(&topics)
}

func (s *LargeGroups) clear() {
	s.groups = nil
	s.topics.Store(nil)
	s.quietUntil.Store(0)
}

// Topics returns the topics with a large group. It takes no lock.
func (s *LargeGroups) Topics() proto.LargeTopics {
	if topics := s.topics.Load(); topics != nil {
		return *topics
	}
	return nil
}

// Fold keeps the large groups folded, so that their lease ends and expiries do not pile up for one command or query.
func (s *LargeGroups) Fold() {
	left := largeFoldMax
	for _, g := range s.groups {
		left -= g.Unacked.Fold(g.now(), left)
	}
	s.unfolded.Store(left <= 0)
	for _, g := range slices.Backward(s.groups) { // Weigh may remove g
		s.Weigh(g)
	}
	s.quietUntil.Store(s.NextUpkeep() - largeFoldLag)
}

// NextUpkeep returns when a large group next needs a log entry, to be folded, to clean up or to sort its keys' buckets,
// or order.Never.
func (s *LargeGroups) NextUpkeep() int64 {
	st, at := s.gs.Store, int64(order.Never)
	if !st.Rules().WorksInSteps {
		return at
	}
	if len(s.gs.cleaning) > 0 {
		return st.Stamp.Cluster
	}
	for _, g := range s.groups {
		if g.Rates.sorting() {
			return st.Stamp.Cluster
		}
		if end := g.Unacked.NextEndAtLeast(); end < at-largeFoldLag {
			at = end + largeFoldLag
		}
	}
	return at
}

// MayBeBusy reports whether BusyTopics may have a result. It needs no lock.
func (s *LargeGroups) MayBeBusy(now int64) bool { return now >= s.quietUntil.Load() }

// BusyTopics returns the topics with a group that is cleaning up, or is overdue at now.
func (s *LargeGroups) BusyTopics(now int64) (topics []string) {
	for _, g := range s.groups {
		if g.Cleanup.Active() || g.Overdue(now) {
			topics = append(topics, g.Topic.Name)
		}
	}
	return topics
}

// MustWait reports whether a command uses a group that has steps left for which it waits. One that names no group uses
// all of its topic.
func (s *LargeGroups) MustWait(use trait.Use, at int64) bool {
	return slices.ContainsFunc(s.groups, func(g *Group) bool {
		if use.Named && use.Group != g.Name || !use.Names(g.Topic.Name) || use.Traits.Has(trait.Appends) && !foldsOnAppend(g) {
			return false
		}
		return use.Traits.Has(trait.WaitsForCleanup) && g.Cleanup.Active() || use.Traits.Has(trait.WaitsForFold) && g.Overdue(at)
	})
}

// foldsOnAppend reports whether a publish to a group's topic may fold it.
func foldsOnAppend(g *Group) bool {
	return g.Keyed() || g.Deployments.watchesAppends() || g.Topic.Settings.DropAcknowledged
}

// FoldOverdue folds the overdue groups of a topic, or with "" of all, for a reader that would otherwise visit all their
// due messages. It takes the engine's write lock, mu, for each step.
func (s *LargeGroups) FoldOverdue(mu sync.Locker, topic string) {
	st, until := s.gs.Store, int64(order.Never)
	step := func() bool {
		mu.Lock()
		defer mu.Unlock()
		defer st.RecoverPageFault(nil)
		until = min(until, st.Stamp.Cluster)
		for _, g := range s.groups {
			if st.Err() == nil && (topic == "" || topic == g.Topic.Name) && g.Overdue(until) {
				g.Unacked.Fold(st.Stamp.Cluster, largeFoldMax)
				return true
			}
		}
		return false
	}
	for more := s.unfolded.Load(); more; {
		more = step()
		runtime.Gosched() // otherwise this goroutine would usually get the lock back before Apply
	}
}
