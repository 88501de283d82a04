// Package idle records that a consumer group has no leases in a cell, so that the other cells can keep
// the group's concurrency limit while that cell is down.
//
// The record is a mark in the log of each witness, that is, each open cell of the topic. A lease is
// delivered only after a quorum of witnesses has no mark for its cell, and a cell counts as idle only if a
// quorum has one. Two quorums share a witness, so both sides of a partition cannot use the whole limit.
//
// A mark is first written as tentative. It is confirmed, by a conditional write, after the cell has been
// seen without leases. A lease from before that look is seen, and one from after it deletes the mark.
package idle

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// table has a cell's marks. A tentative one is empty.
const table = "cell-idle"

// Group is a consumer group with a concurrency limit.
type Group struct {
	Net   *network.Network
	Route *route.Route
	Name  string
}

// Applies reports whether the groups of a route get marks.
func Applies(r *route.Route) bool { return r.Desired.Active() && len(r.Open)+len(r.Draining) > 1 }

// key names a mark. Another epoch has other witnesses, and receives delete no marks while the group has
// no limit, so either change gives it another key.
func (g Group) key(cell route.Cell) string {
	var limited uint64
	if known := g.Route.Desired.Group(g.Name); known != nil {
		limited = known.Limited
	}
	return fmt.Sprintf("%s %d %d %d %x", g.Route.Topic, cell, g.Route.Epoch, limited, sha256.Sum256([]byte(g.Name)))
}

// inQuorum calls do for each witness that is up, and reports whether it returned true in more than half
// of all witnesses, or in half with the home cell.
func (g Group) inQuorum(do func(witness route.Cell) bool) bool {
	results, _ := network.Each(g.Route.Open, func(witness route.Cell) (bool, error) {
		return g.Net.Up(witness) && do(witness), nil
	})
	home := results[slices.Index(g.Route.Open, g.Route.Home)]
	votes := 2 * len(slices.DeleteFunc(results, func(ok bool) bool { return !ok }))
	return votes > len(g.Route.Open) || votes == len(g.Route.Open) && home
}

func (g Group) write(ctx context.Context, witness route.Cell, d proto.Document) (raft.Reply, error) {
	d.Table = table
	return g.Net.Propose(ctx, witness, raft.Proposal{Command: d.AppendTo(nil), Require: raft.Majority})
}

// Clear deletes the marks of a cell that has just leased messages, and reports whether they may be
// delivered.
func (g Group) Clear(ctx context.Context, cell route.Cell) bool {
	return !Applies(g.Route) || g.inQuorum(func(witness route.Cell) bool {
		if witness == cell {
			return true
		}
		marks, err := g.Net.Read(ctx, witness, table, g.key(cell))
		if len(marks) > 0 {
			_, err = g.write(ctx, witness, proto.Document{Key: marks[0].Key, Delete: true})
		}
		return err == nil
	})
}

// Idle reports whether no consumer holds a lease of the group in a cell.
func (g Group) Idle(ctx context.Context, cell route.Cell) bool {
	return Applies(g.Route) && g.inQuorum(func(witness route.Cell) bool {
		if witness == cell {
			return false
		}
		marks, _ := g.Net.Read(ctx, witness, table, g.key(cell)) // no answer is no mark
		return len(marks) > 0 && len(marks[0].Value) > 0
	})
}

// finished reports whether the group has nothing leased or undelivered in a cell. A mark for a cell with
// a backlog would be deleted at once.
func (g Group) finished(ctx context.Context, cell route.Cell) bool {
	if !g.Net.Up(cell) {
		return false
	}
	info, err := g.Net.Query(ctx, cell, query.Group{Topic: g.Route.Topic, Group: g.Name})
	return err == nil && info.Inflight == 0 && info.Ready == 0
}

// Mark marks a cell at all witnesses, if the group has finished its messages there. Sweep makes up for a
// failure.
func (g Group) Mark(ctx context.Context, cell route.Cell) {
	witnesses := route.Without(g.Route.Open, cell)
	if Applies(g.Route) && len(witnesses) > 0 && g.finished(ctx, cell) {
		network.EachUp(g.Net, witnesses, func(witness route.Cell) (any, error) { return nil, g.markAt(ctx, witness, cell) })
	}
}

func (g Group) markAt(ctx context.Context, witness, cell route.Cell) error {
	mark := proto.Document{Key: g.key(cell), Value: []byte{1}}
	switch marks, err := g.Net.Read(ctx, witness, table, mark.Key); {
	case err != nil || len(marks) > 0 && len(marks[0].Value) > 0:
		return err
	case len(marks) > 0:
		mark.IfRevision = marks[0].Revision
	default:
		reply, err := g.write(ctx, witness, proto.Document{Key: mark.Key, IfAbsent: true})
		mark.IfRevision = reply.Revision
		if err != nil || reply.Code != errs.OK {
			return err
		}
	}
	if !g.finished(ctx, cell) {
		return nil
	}
	_, err := g.write(ctx, witness, mark)
	return err
}

// Sweep writes the marks that this cell lacks as a witness, and deletes those that are out of date.
func Sweep(ctx context.Context, n *network.Network) error {
	marks, err := documents.Read(n.Node().StaleQuery, table, "")
	if err != nil {
		return err
	}
	v, unwanted := n.View(), map[string]proto.StoredDocument{}
	for _, d := range marks {
		unwanted[d.Key] = d
	}
	for topic, r := range v.Routes {
		if !Applies(r) || !slices.Contains(r.Open, v.Self) {
			continue
		}
		stats, _, _ := n.Node().StatsOf(topic) // a missing topic has no groups
		for i := range stats.Groups {
			if stats.Groups[i].Settings.MaxConcurrency == 0 {
				continue
			}
			g := Group{n, r, stats.Groups[i].Name}
			for _, cell := range route.Without(r.Holders(), v.Self) {
				if len(unwanted[g.key(cell)].Value) == 0 && n.Up(v.Self) && g.finished(ctx, cell) {
					_ = g.markAt(ctx, v.Self, cell) // the next sweep tries again
				}
				delete(unwanted, g.key(cell))
			}
		}
	}
	for key, d := range unwanted {
		if _, err := n.Write(ctx, &proto.Document{Table: table, Key: key, Delete: true, IfRevision: d.Revision}); err != nil {
			return err
		}
	}
	return nil
}
