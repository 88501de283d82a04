package keyed

import (
	"math"
	"math/bits"
	"slices"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/spill"
)

// queuedMessage packs an undelivered message's offset and, in the low 16 bits, its index in its block. The index gives the block's
// base offset, which is the key of the header cache.
type queuedMessage uint64

// none sorts after every message.
const none queuedMessage = math.MaxUint64

func queued(b *block.Block, i uint32) queuedMessage {
	return queuedMessage((b.Base+uint64(i))<<16 | uint64(min(i, math.MaxUint16)))
}

func (m queuedMessage) offset() uint64 { return uint64(m >> 16) }
func (m queuedMessage) base() uint64   { return m.offset() - uint64(uint16(m)) }

// postings lists the undelivered messages of each key and deployment.
//
// Keys are hashes, so one tree would be written at random, at the price of a disk access per message once it outgrows memory. The list is
// therefore cut by offset into segments. Publishes write to the last one, and deliveries mostly to the first.
type postings struct {
	pool     *spill.Pool
	size     int // the number of messages at which a segment is sealed
	segments []*segment
}

type segment struct {
	last     queuedMessage // the highest that was added
	messages spill.Set[posting]
	// candidates holds the segment's first message of each deployment of each inactive key, and may hold others.
	candidates spill.Tree[candidateID, candidate]
	keys       *spill.Filter // nil until the segment is sealed
	// dep is the deployment of all its messages, unless mixed is set.
	dep   uint64
	mixed bool
}

type posting struct {
	queueID
	message queuedMessage
}

type candidateID struct {
	scope   uint64
	message queuedMessage
}

type candidate struct {
	key uint64
	at  int64 // see group.Group.DeliverableFrom
}

// filterHashes derives the hashes for a spill.Filter from a key, which has 63 bits.
func filterHashes(key uint64) (hi, lo uint64) {
	hi, lo = bits.Mul64(key, 0x9e3779b97f4a7c15)
	return lo, hi ^ key
}

func (s *segment) mayHave(key uint64) bool { return s.keys == nil || s.keys.Has(filterHashes(key)) }

// next returns the first message of a queue from a given one on.
func (s *segment) next(id queueID, from queuedMessage) queuedMessage {
	if from <= s.last && s.mayHave(id.key) {
		if p, _, ok := s.messages.Ceiling(posting{id, from}); ok && p.queueID == id {
			return p.message
		}
	}
	return none
}

func (s *segment) seal() {
	if s.keys != nil {
		s.keys.Clear()
	}
	s.keys = spill.NewFilter(s.messages.Pool, s.messages.Len())
	for p, _, ok := s.messages.First(); ok; p, _, ok = s.messages.After(posting{p.queueID, none}) {
		s.keys.Add(filterHashes(p.key))
	}
}

func (s *segment) absorb(next *segment) {
	for p := range next.messages.From(posting{}) {
		s.messages.Add(p)
	}
	for id, c := range next.candidates.From(candidateID{}) {
		s.candidates.Put(id, c)
	}
	s.last, s.mixed = next.last, s.mixed || next.mixed || s.dep != next.dep
	s.seal()
}

// add appends a message, and returns its segment.
func (ps *postings) add(id queueID, m queuedMessage) *segment {
	if n := len(ps.segments); n == 0 || ps.segments[n-1].messages.Len() >= ps.size {
		ps.startSegment()
	}
	s := ps.segments[len(ps.segments)-1]
	s.last, s.dep, s.mixed = m, id.dep, s.messages.Len() > 0 && (s.mixed || s.dep != id.dep)
	s.messages.Add(posting{id, m})
	return s
}

// startSegment seals the last segment and appends an empty one. It also merges two sparse ones, so that their number stays in proportion
// to the messages.
func (ps *postings) startSegment() {
	for i, s := range ps.segments {
		if i > 0 && ps.segments[i-1].messages.Len()+s.messages.Len() <= ps.size/2 {
			ps.segments[i-1].absorb(s)
			ps.drop(i)
			break
		}
	}
	if n := len(ps.segments); n > 0 {
		ps.segments[n-1].seal()
	}
	s := &segment{}
	s.messages.Pool, s.candidates.Pool = ps.pool, ps.pool
	ps.segments = append(ps.segments, s)
}

func (ps *postings) drop(i int) {
	s := ps.segments[i]
	s.messages.Clear()
	if s.candidates.Clear(); s.keys != nil {
		s.keys.Clear()
	}
	ps.segments = slices.Delete(ps.segments, i, i+1)
}

// dropBelow drops the segments that end before an offset.
func (ps *postings) dropBelow(off uint64) {
	for len(ps.segments) > 0 && ps.segments[0].last.offset() < off {
		ps.drop(0)
	}
}

func (ps *postings) remove(id queueID, m queuedMessage) {
	for i, s := range ps.segments {
		if m <= s.last {
			if s.messages.Delete(posting{id, m}); s.messages.Len() == 0 && s.keys != nil {
				ps.drop(i)
			}
			return
		}
	}
}

// after returns the message of a queue that follows m, or none.
func (ps *postings) after(id queueID, m queuedMessage) queuedMessage {
	for _, s := range ps.segments {
		if next := s.next(id, m+1); next != none {
			return next
		}
	}
	return none
}

// before returns the message of a queue that precedes m, or none.
func (ps *postings) before(id queueID, m queuedMessage) queuedMessage {
	for _, s := range slices.Backward(ps.segments) {
		if !s.mayHave(id.key) {
			continue
		}
		if p, _, ok := s.messages.Before(posting{id, m}); ok && p.queueID == id {
			return p.message
		}
	}
	return none
}

// mayHaveSibling reports whether a queue's key has messages in a segment that has another deployment's.
func (ps *postings) mayHaveSibling(id queueID) bool {
	return slices.ContainsFunc(ps.segments, func(s *segment) bool {
		if !s.mixed && s.dep == id.dep || !s.mayHave(id.key) {
			return false
		}
		p, _, ok := s.messages.Ceiling(posting{queueID: queueID{key: id.key}})
		return ok && p.key == id.key
	})
}

// takeCandidates removes the candidates of a key and visits them, those of each queue in log order.
func (ps *postings) takeCandidates(key uint64, visit func(posting)) {
	for _, s := range ps.segments {
		if !s.mayHave(key) {
			continue
		}
		p, _, ok := s.messages.Ceiling(posting{queueID: queueID{key: key}})
		for ; ok && p.key == key; p, _, ok = s.messages.After(posting{p.queueID, none}) {
			if s.candidates.Delete(candidateID{0, p.message}); p.dep != 0 {
				s.candidates.Delete(candidateID{p.dep, p.message})
			}
			visit(p)
		}
	}
}

// takeOldest removes a scope's first candidate if it ranks no later than limit, and returns its key.
func (ps *postings) takeOldest(scope uint64, limit rankID) (key uint64, ok bool) {
	for _, s := range ps.segments {
		if id, c, ok := s.candidates.Ceiling(candidateID{scope: scope}); ok && id.scope == scope {
			if limit.rank().Before(freshRank(c.at, id.message)) {
				break
			}
			s.candidates.Delete(id)
			return c.key, true
		}
	}
	return 0, false
}

// takeNewest removes a scope's last candidate, and returns its key.
func (ps *postings) takeNewest(scope uint64) (key uint64, ok bool) {
	for _, s := range slices.Backward(ps.segments) {
		if id, c, ok := s.candidates.Before(candidateID{scope, none}); ok && id.scope == scope {
			s.candidates.Delete(id)
			return c.key, true
		}
	}
	return 0, false
}
