package group

import (
	"bytes"
	"slices"
	"sync/atomic"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/internal/feature"
)

// largeGroups lists the groups whose deferred work could hold up other topics if one command had to do it all. It is local to a node.
type largeGroups struct {
	groups []*Group
	// keyedTopics holds the topics of the keyed ones. It is replaced, never changed, so that readers need no lock.
	keyedTopics atomic.Pointer[map[string]bool]
	// quietUntil is the cluster time before which no group has a cleanup and no large one needs folding, as of the last entry.
	quietUntil atomic.Int64
	// unfolded is set if the last entry used up largeFoldMax.
	unfolded atomic.Bool
}

// listing is a group's place in largeGroups. The zero value is that of a small group.
type listing struct {
	large, keyed bool
	topic        string
}

const (
	// largeFoldMax bounds the events of large groups that one log entry folds unasked.
	largeFoldMax = 8192
	// largeFoldLag is how long, in ms, such an event waits before it asks for an entry.
	largeFoldLag = 250
)

// Large reports whether the group was large at the last Set.Weigh.
func (g *Group) Large() bool { return g.listed.large }

// Weigh decides whether a group is large.
func (gs *Set) Weigh(g *Group) {
	size, most := g.tracked, gs.Store.ScanLimit()/8
	if g.keyIndex != nil {
		size += g.keyIndex.Size()
	}
	if g.Large() {
		most /= 2
	}
	var l listing
	if size > most || g.keyRates.Unsorted() != 0 {
		l = listing{large: true, keyed: g.Keyed(), topic: g.Topic.Name}
	}
	gs.large.list(g, l)
}

func (s *largeGroups) list(g *Group, l listing) {
	if g.listed == l || g.fork != nil {
		return
	}
	g.listed = l
	s.groups = slices.DeleteFunc(s.groups, func(o *Group) bool { return o == g })
	if l.large {
		s.groups = append(s.groups, g)
	}
	topics := map[string]bool{}
	for _, o := range s.groups {
		if o.listed.keyed {
			topics[o.listed.topic] = true
		}
	}
	s.keyedTopics.Store(&topics)
}

func (s *largeGroups) clear() {
	s.groups = nil
	s.keyedTopics.Store(nil)
	s.quietUntil.Store(0)
}

// HasLargeIndex reports whether a topic has a large keyed group. It needs no lock.
func (gs *Set) HasLargeIndex(topic []byte) bool {
	topics := gs.large.keyedTopics.Load()
	return topics != nil && (*topics)[string(topic)]
}

// MentionsLargeIndex reports whether a command contains the name of a topic with a large keyed group. It needs no lock.
func (gs *Set) MentionsLargeIndex(command []byte) bool {
	if topics := gs.large.keyedTopics.Load(); topics != nil {
		for topic := range *topics { // map order does not matter
			if bytes.Contains(command, []byte(topic)) {
				return true
			}
		}
	}
	return false
}

// FoldLargeGroups keeps the large groups folded, so that their lease ends and expiries do not pile up for one command or query.
func (gs *Set) FoldLargeGroups() {
	left := largeFoldMax
	for _, g := range gs.large.groups {
		left -= g.Fold(gs.Store.Stamp.Cluster, left)
	}
	gs.large.unfolded.Store(left <= 0)
	gs.large.quietUntil.Store(gs.NextUpkeep() - largeFoldLag)
}

// NextUpkeep returns when a large group next needs a log entry, to be folded, to clean up or to sort its keys' buckets, or order.Never.
func (gs *Set) NextUpkeep() int64 {
	at := int64(order.Never)
	if gs.Store.Level < feature.Level8 {
		return at
	}
	if len(gs.cleaning) > 0 {
		return gs.Store.Stamp.Cluster
	}
	for _, g := range gs.large.groups {
		if g.keyRates.Unsorted() != 0 {
			return gs.Store.Stamp.Cluster
		}
		for _, h := range [...]order.Timers{g.Expiring, g.leaseEnds} {
			if len(h) > 0 && h[0].At < at-largeFoldLag {
				at = h[0].At + largeFoldLag
			}
		}
	}
	return at
}
