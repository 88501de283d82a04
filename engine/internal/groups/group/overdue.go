package group

import (
	"runtime"
	"slices"
	"sync"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/limits"
)

// A command folds its group to completion, because its result must not depend on how far a replica has got. So the leader holds a lone
// one back while that would take more than a step, and FoldLargeGroups does the work. Everything in this file is local to a node.

// Overdue reports whether folding a group up to now would take more than a step.
func (gs *Set) Overdue(g *Group, now int64) bool {
	if !g.Large() || gs.Store.Level < feature.Level8 {
		return false
	}
	left := g.chargeDue(g.Expiring, 0, expiresAt, now, gs.stepSize())
	return g.chargeDue(g.leaseEnds, 0, leaseEndsAt, now, left) < 0
}

// chargeDue subtracts the cost of the due timers in the subtree at i from a budget, until that is negative.
func (g *Group) chargeDue(h order.Timers, i int, holds func(order.Timer, *Lease, *Chunk) bool, now int64, budget int) int {
	if budget < 0 || i >= len(h) || h[i].At > now {
		return budget
	}
	switch l, c := g.Locate(h[i].Off); {
	case !holds(h[i], l, c):
	case l != nil:
		budget--
	case c.expired(now):
		budget -= chunkCost
	default:
		budget -= c.live + chunkCost
	}
	return g.chargeDue(h, 2*i+2, holds, now, g.chargeDue(h, 2*i+1, holds, now, budget))
}

// FoldForSettle folds as much of an overdue group as the settlement of one lease depends on. That is its own entry, unless it holds
// a concurrency key or the group may have no room for the error text.
func (gs *Set) FoldForSettle(g *Group, off uint64, text []byte) {
	switch l := g.Find(off); {
	case l == nil:
	case l.claims > 0 || g.noteBytes+len(text) > limits.ReasonsPerGroupBytesMax:
		gs.Fold(g)
	default:
		g.foldEntry(off, l, gs.Store.Stamp.Cluster)
	}
}

// Busy reports whether a group needs further log entries before it can deliver.
func (gs *Set) Busy(g *Group) bool { return g.CleaningUp() || gs.Overdue(g, gs.Store.Stamp.Cluster) }

// MayBeBusy reports whether BusyTopics may have a result. It needs no lock.
func (gs *Set) MayBeBusy(now int64) bool { return now >= gs.large.quietUntil.Load() }

// BusyTopics returns the topics with a group that is cleaning up, or is overdue at now.
func (gs *Set) BusyTopics(now int64) (topics []string) {
	for _, g := range gs.large.groups {
		if g.CleaningUp() || gs.Overdue(g, now) {
			topics = append(topics, g.Topic.Name)
		}
	}
	return topics
}

// MustWait reports whether a command uses a group that has steps left for which it waits. One that names no group uses all of its topic.
func (gs *Set) MustWait(use trait.Use, at int64) bool {
	return slices.ContainsFunc(gs.large.groups, func(g *Group) bool {
		if use.Named && use.Group != g.Name || !use.Names(g.Topic.Name) || use.Traits.Has(trait.Appends) && !g.foldsOnAppend() {
			return false
		}
		return use.Traits.Has(trait.WaitsForCleanup) && g.CleaningUp() || use.Traits.Has(trait.WaitsForFold) && gs.Overdue(g, at)
	})
}

// foldsOnAppend reports whether a publish to the group's topic may fold it.
func (g *Group) foldsOnAppend() bool {
	return g.Keyed() || g.aside != nil || len(g.roster.foreign) > 0 || g.Topic.Settings.DropAcknowledged
}

// FoldOverdue folds the overdue groups of a topic, or with "" of all, for a reader that would otherwise visit all their due entries.
// It takes the engine's write lock, mu, for each step.
func (gs *Set) FoldOverdue(mu sync.Locker, topic string) {
	until := int64(order.Never)
	step := func() bool {
		mu.Lock()
		defer mu.Unlock()
		defer gs.Store.RecoverPageFault(nil)
		until = min(until, gs.Store.Stamp.Cluster)
		for _, g := range gs.large.groups {
			if gs.Store.Err() == nil && (topic == "" || topic == g.Topic.Name) && gs.Overdue(g, until) {
				g.Fold(gs.Store.Stamp.Cluster, largeFoldMax)
				return true
			}
		}
		return false
	}
	for more := gs.large.unfolded.Load(); more; {
		more = step()
		runtime.Gosched() // otherwise this goroutine would usually get the lock back before Apply
	}
}
