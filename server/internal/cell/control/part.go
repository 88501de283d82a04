package control

import (
	"context"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// Missing reports whether an error says that a topic or group does not exist.
func Missing(err error) bool {
	code := errs.CodeOf(err)
	return code == errs.TopicNotFound || code == errs.GroupNotFound
}

// A part is what one cell has of a topic. It is nil if the cell does not have the topic.
type part struct {
	proto.TopicInfo
	groups []proto.GroupInfo
	cell   route.Cell
	// restorable names the groups that a new consumer would give a backlog.
	restorable map[string]bool
}

func (c *Control) readPart(ctx context.Context, cell route.Cell, topic string) (*part, error) {
	t, err := c.net.Query(ctx, cell, query.Topic{Name: topic})
	var p *part
	if err == nil {
		p = &part{TopicInfo: t, cell: cell, restorable: map[string]bool{}}
	}
	var a query.BacklogPage
	for after, more := "", err == nil; more; more = a.More {
		// A receive can name any deployment, so the backlog must include all of them.
		a, err = c.net.Query(ctx, cell, query.Backlogs{Topic: topic, After: after, Max: query.PageMax})
		for i, restorable := range a.Restorable {
			p.restorable[a.Groups[i].Name] = restorable
		}
		if len(a.Groups) > 0 {
			p.groups, after = append(p.groups, a.Groups...), a.Groups[len(a.Groups)-1].Name
		}
	}
	if Missing(err) {
		return nil, nil
	}
	if p != nil && len(p.groups) == 1 && p.groups[0].Name == inventory.UnroutedGroup && p.groups[0].Delivered == 0 {
		p.groups = nil // each cell manages its own
	}
	return p, err
}

// readParts returns the topic's parts in those of the cells that have it.
func (c *Control) readParts(ctx context.Context, cells []route.Cell, topic string) ([]*part, error) {
	parts, err := network.Collect(cells, func(cell route.Cell) (*part, error) { return c.readPart(ctx, cell, topic) })
	return slices.DeleteFunc(parts, func(p *part) bool { return p == nil }), err
}

// unfinished returns a lower bound on the visible messages that one of the part's groups can still deliver.
func (p *part) unfinished(g *proto.GroupInfo) uint64 {
	n := g.Ready + uint64(g.Unsettled)
	if p.restorable[g.Name] {
		return max(n, 1)
	}
	return n
}

// empty reports whether the part has no message, delayed message or dead letter. A message that has
// just expired counts as ready until its group has parked it.
func (p *part) empty() bool {
	return p == nil || p.Next-p.First-p.Dead+p.Delayed == 0 &&
		!slices.ContainsFunc(p.groups, func(g proto.GroupInfo) bool { return g.Parked+g.Unsettled > 0 || g.Ready > 0 })
}

// ByKey reports whether a group's guarantees need all messages with the same key in one cell.
func ByKey(s *proto.GroupSettings) bool {
	return s.Ordered || s.KeyConcurrency > 0 || s.Extra.Get("keyRate").N > 0
}

// Limited reports whether a group has a limit that must hold over all cells of its topic.
func Limited(s *proto.GroupSettings) bool { return s.MaxConcurrency > 0 || s.Extra.Get("rate").N > 0 }
