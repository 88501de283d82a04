package cell

import (
	"cmp"
	"context"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/cell/control"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// settle changes leases in the cells that their receipts name. If there are several, a cell's failure becomes the code of its receipts.
func (r *Router) settle(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	command := decode[*proto.Settle](p.Command)
	indexes, targets := make([]int, len(command.Receipts)), make([]target, len(command.Receipts))
	for i, receipt := range command.Receipts {
		indexes[i], targets[i].cell = i, receipt.Shard
	}
	parts := partition(indexes, targets)
	replies, failures := network.Each(parts, func(part part) (raft.Reply, error) {
		if slices.Contains(r.net.View().Removed, part.cell) {
			return raft.Reply{Codes: slices.Repeat([]errs.Code{errs.MessageNotFound}, len(part.indexes))}, nil
		}
		local := *command
		local.Receipts = make([]proto.Receipt, len(part.indexes))
		for n, i := range part.indexes {
			local.Receipts[n] = network.LocalReceipt(command.Receipts[i])
		}
		began := time.Now()
		reply, err := r.net.Propose(ctx, part.cell, with(p, &local))
		r.settleTime.Store(int64(time.Since(began)))
		if err == nil && command.Op == proto.Acknowledge {
			r.markIdle(ctx, command.Topic, command.Group, part.cell)
		}
		return reply, err
	})
	if len(parts) == 1 {
		return replies[0], failures[0]
	}
	out := raft.Reply{Codes: make([]errs.Code, len(indexes))}
	for n, part := range parts {
		out.Count += replies[n].Count
		for k, i := range part.indexes {
			if out.Codes[i] = cmp.Or(errs.CodeOf(failures[n]), replies[n].Code); out.Codes[i] == errs.OK {
				out.Codes[i] = replies[n].Codes[k]
			}
		}
	}
	return out, nil
}

// changeDelayed cancels or reschedules a message in the cell that its ID names.
func (r *Router) changeDelayed(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	command := decode[*proto.Delayed](p.Command)
	cell := command.ID.Shard
	if slices.Contains(r.net.View().Removed, cell) {
		return refused(errs.MessageNotFound)
	}
	command.ID = network.LocalID(command.ID)
	return r.net.Propose(ctx, cell, with(p, command))
}

// changeJobs cancels or retries messages in the cells that their IDs name.
func (r *Router) changeJobs(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	command := decode[*proto.Job](p.Command)
	indexes, targets := make([]int, len(command.IDs)), make([]target, len(command.IDs))
	for i, id := range command.IDs {
		indexes[i], targets[i].cell = i, id.Shard
	}
	parts := partition(indexes, targets)
	replies, failures := network.Each(parts, func(part part) (raft.Reply, error) {
		if slices.Contains(r.net.View().Removed, part.cell) {
			return raft.Reply{Codes: slices.Repeat([]errs.Code{errs.MessageNotFound}, len(part.indexes))}, nil
		}
		local := *command
		local.IDs = make([]proto.MessageID, len(part.indexes))
		for n, i := range part.indexes {
			local.IDs[n] = network.LocalID(command.IDs[i])
		}
		return r.net.Propose(ctx, part.cell, with(p, &local))
	})
	if len(parts) == 1 {
		return replies[0], failures[0]
	}
	out := raft.Reply{Codes: make([]errs.Code, len(indexes))}
	var failure error
	changed := false
	for n, part := range parts {
		if err := failures[n]; err != nil || replies[n].Code != errs.OK {
			failure = cmp.Or[error](err, errs.Of(replies[n].Code))
			changed = changed || errs.From(failure).Outcome() == errs.Unknown
			continue
		}
		changed, out.RetryAfter = true, max(out.RetryAfter, replies[n].RetryAfter)
		for k, i := range part.indexes {
			out.Codes[i] = replies[n].Codes[k]
		}
	}
	if failure != nil && changed && !command.DryRun {
		failure = errs.New(errs.OutcomeUnknown, "only some cells have changed their messages: %s", errs.From(failure).Text())
	}
	return out, failure
}

// changeParked redrives or drops dead letters. With a cursor, each call handles one cell, and Next leads on to the following one.
func (r *Router) changeParked(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	command := decode[*proto.Parked](p.Command)
	first, from := route.Split(command.From)
	cells := cellsFrom(r.net.View().Route(command.Topic), first)
	out := raft.Reply{Code: errs.GroupNotFound}
	if first != route.Root {
		out.Code = errs.OK
	}
	for i, cell := range cells {
		local := *command
		local.From, local.Filter.IDs = 0, nil
		if cell == first {
			local.From = from
		}
		for _, id := range command.Filter.IDs {
			if id.Shard == cell {
				local.Filter.IDs = append(local.Filter.IDs, network.LocalID(id))
			}
		}
		if len(command.Filter.IDs) > 0 && len(local.Filter.IDs) == 0 {
			out.Code = errs.OK
			continue
		}
		reply, err := r.net.Propose(ctx, cell, with(p, &local))
		switch {
		case err != nil && out.Count > 0 && !command.DryRun:
			return out, errs.New(errs.OutcomeUnknown, "only some cells have changed their dead letters: %s", errs.From(err).Text())
		case err != nil, len(cells) == 1 && first == route.Root:
			return reply, err
		case control.Missing(errs.Of(reply.Code)):
			continue
		}
		out.Code, out.Count, out.Next = reply.Code, out.Count+reply.Count, reply.Next
		if len(command.Filter.IDs) == 0 {
			if out.Next == 0 && i+1 < len(cells) {
				out.Next = route.Qualify(cells[i+1], 0)
			}
			break
		}
	}
	return out, nil
}

// cellsFrom returns a topic's holders from a number on.
func cellsFrom(rt *route.Route, first route.Cell) []route.Cell {
	holders := rt.Holders()
	i, _ := slices.BinarySearch(holders, first)
	return holders[i:]
}
