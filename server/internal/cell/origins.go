package cell

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire/cellhttp"
)

// markStored turns the messages of another region's retry into duplicates if any cell has stored them.
// After a purge or deletion, the route no longer leads to that cell.
func (x *publish) markStored() error {
	n := x.r.net
	if x.marked == x.route || !network.RequestOf(x.ctx).Repeated {
		return nil
	}
	if x.command == nil {
		x.command = decode[proto.Command](x.p.Command)
	}
	origins, headers := originsOf(x.command)
	if !slices.ContainsFunc(origins, func(o seal.Origin) bool {
		return !x.sameEpoch(o.ID) || len(x.route.Open) > 1 && cellhttp.Generated(o.Key) // such a key has no owner
	}) {
		return nil
	}
	ctx, cancel := context.WithTimeout(x.ctx, rerouteMax)
	defer cancel()
	cells := n.View().IDs()
	states, failures := network.EachUp(n, cells, func(cell route.Cell) (seal.State, error) {
		return n.Origins(ctx, cell, x.topic, origins...)
	})
	for i, cell := range cells {
		if failures[i] != nil && x.mayHavePurged(cell) {
			return errs.New(errs.CellUnavailable, "cell %d may have stored the message already, and is unavailable", cell).With(failures[i])
		}
		for k, held := range states[i].Held {
			if held {
				headers[k].Value = seal.OriginStored
			}
		}
	}
	if slices.ContainsFunc(headers, func(h *proto.Header) bool { return h.Value == seal.OriginStored }) {
		x.p = with(x.p, x.command)
	}
	x.marked = x.route
	return nil
}

// EpochPrefix implements request.Cells.
func (r *Router) EpochPrefix(topic string) string { return epochPrefix(r.net.View().Route(topic)) }

// epochPrefix is empty while an earlier placement still takes messages.
func epochPrefix(rt *route.Route) string {
	if !rt.Desired.Active() || rt.Unsealed() != nil {
		return ""
	}
	return "epoch" + strconv.FormatUint(rt.Epoch, 10) + "-"
}

// sameEpoch reports whether a message was handed over in the route's epoch. All its copies then go to one
// cell, which recognises them.
func (x *publish) sameEpoch(origin string) bool {
	prefix := epochPrefix(x.route)
	return prefix != "" && strings.HasPrefix(origin, prefix)
}

// mayHavePurged reports whether a cell may have purged or deleted messages of the topic. The root may
// have done so before there was a route to record it.
func (x *publish) mayHavePurged(cell route.Cell) bool {
	switch d := x.route.Desired; {
	case cell == route.Root, d != nil && max(d.Purged, d.Deleted, d.Released) > 0:
		return true
	case d == nil:
		if tombstone, err := x.r.net.Read(x.ctx, route.Root, seal.Table, x.topic); err != nil || len(tombstone) > 0 {
			return true
		}
	}
	root, err := x.r.net.Origins(x.ctx, route.Root, x.topic)
	return err != nil || root.Evicts
}

// originsOf returns the origins of a command's messages, and the header of each.
func originsOf(command proto.Command) (origins []seal.Origin, headers []*proto.Header) {
	for _, m := range messagesOf(command) {
		if i := slices.IndexFunc(m.Headers, func(h proto.Header) bool { return h.Name == limits.OriginHeader }); i >= 0 {
			origins = append(origins, seal.Origin{Deployment: m.Deployment, Key: m.Key, ID: m.Headers[i].Value})
			headers = append(headers, &m.Headers[i])
		}
	}
	return origins, headers
}
