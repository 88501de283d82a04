package group

import (
	"slices"
	"sync/atomic"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
)

// largeGroups lists the groups whose deferred work could hold up other topics if one command had to do it all. It is local to a node.
type largeGroups struct {
	groups []*Group
	topics atomic.Pointer[proto.LargeTopics]
	// quietUntil is the cluster time before which no group has a cleanup and no large one needs folding, as of the last entry.
	quietUntil atomic.Int64
	// unfolded is set if the last entry used up largeFoldMax.
	unfolded atomic.Bool
}

// listing is a group's place in largeGroups. The zero value is that of a small group.
type listing struct {
	large  bool
	traits proto.LargeTraits
	topic  string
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
	if size > most || g.keyRates.Unsorted() != 0 || g.CleaningUp() || gs.needsSteps(g, g.tracked) {
		l = listing{large: true, traits: gs.traitsOf(g), topic: g.Topic.Name}
	}
	gs.large.list(g, l)
}

func (gs *Set) traitsOf(g *Group) (traits proto.LargeTraits) {
	if g.Keyed() {
		traits |= proto.LargeKeyed
	}
	if gs.RestoresInSteps(g) {
		traits |= proto.LargeAside
	}
	return traits
}

func (s *largeGroups) list(g *Group, l listing) {
	if g.listed == l || g.fork != nil {
		return
	}
	if !l.large {
		s.groups = slices.DeleteFunc(s.groups, func(o *Group) bool { return o == g })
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

func (s *largeGroups) clear() {
	s.groups = nil
	s.topics.Store(nil)
	s.quietUntil.Store(0)
}

// LargeTopics returns the topics with a large group. It takes no lock.
func (gs *Set) LargeTopics() proto.LargeTopics {
	if topics := gs.large.topics.Load(); topics != nil {
		return *topics
	}
	return nil
}

// FoldLargeGroups keeps the large groups folded, so that their lease ends and expiries do not pile up for one command or query.
func (gs *Set) FoldLargeGroups() {
	left := largeFoldMax
	for _, g := range gs.large.groups {
		left -= g.Fold(gs.Store.Stamp.Cluster, left)
	}
	gs.large.unfolded.Store(left <= 0)
	for _, g := range slices.Backward(gs.large.groups) { // Weigh may remove g
		gs.Weigh(g)
	}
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
