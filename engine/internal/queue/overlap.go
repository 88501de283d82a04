package queue

import (
	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/internal/contract/census"
)

// overlapRequest counts a census.Overlap among proto.BrowseScanMax messages from an offset on.
type overlapRequest struct {
	target
	census.Overlap
	from uint64
}

type overlapPage struct{ count, next uint64 }

func (p overlapPage) answer() (proto.Answer, []uint64) {
	return proto.Answer{Census: &census.Page{Overlap: p.count}, Next: p.next}, nil
}

func (r overlapRequest) run(sh *shard.Shard, now int64) (p overlapPage, _ error) {
	t, other, err := target{topic: r.topic, group: r.Other}.find(sh)
	if err != nil {
		return p, err
	}
	g, only := group.Of(t).ByName[r.group], proto.Deployment(r.deployment)
	except, continuing := deploymentSet(r.Except), deploymentSet(r.Continuing)
	selected := func(dep uint64) bool { return (only == 0 || dep == only) && !except[dep] }
	continues := func(dep uint64) bool { return continuing[0] || continuing[dep] }
	if r.from == 0 && len(continuing) > 0 {
		twice := func(run *block.RefRun) bool { return selected(run.Dep) && continues(run.Dep) }
		if p.count, _, err = sh.Delays.CountDelayed(t, twice, 0, now); err != nil {
			return p, err
		}
	}
	off := r.from
	switch {
	case g == nil && (r.FromEnd || r.Parked):
		return p, nil
	case g != nil && off == 0 && !r.Parked && !g.SetsAside(only):
		off = min(g.NearestCursor(), g.Tally(new(proto.GroupInfo), r.deployment, now))
	}
	var b *block.Block
	for range proto.BrowseScanMax {
		var i uint32
		if only != 0 && (b == nil || off >= b.End()) {
			b, i, err = sh.Topics.NextOf(t, only, off, now)
		} else {
			b, i, err = sh.Topics.FirstLive(t, b, off, now, false)
		}
		if b == nil || err != nil {
			return p, err
		}
		at, dep := b.Base+uint64(i), b.Dep(i)
		if selected(dep) && r.delivers(g, at, dep, now) && handles(other, at, dep, now, continues(dep)) {
			p.count++
		}
		off = at + 1
	}
	p.next = off
	return p, nil
}

func (r overlapRequest) delivers(g *group.Group, off, dep uint64, now int64) bool {
	if g == nil {
		return true
	}
	state, _ := g.StateOf(off, dep, now)
	if r.Parked {
		return state == proto.StateParked
	}
	return state == proto.StateReady || state == proto.StateWaiting
}

// handles reports whether a group has run a message, or will if it continues.
func handles(g *group.Group, off, dep uint64, now int64, continues bool) bool {
	switch state, _ := g.StateOf(off, dep, now); state {
	case proto.StateAcknowledged, proto.StateFinished, proto.StateLeased:
		return true
	case proto.StateReady, proto.StateWaiting:
		return continues
	default:
		return false
	}
}

func deploymentSet(names []string) map[uint64]bool {
	set := make(map[uint64]bool, len(names))
	for _, name := range names {
		set[proto.Deployment(name)] = true
	}
	return set
}
