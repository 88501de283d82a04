package control

import (
	"cmp"
	"context"
	"errors"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/app/cell/network"
	"tercet.dev/tercet/internal/app/cell/route"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/seal"
	"tercet.dev/tercet/raft"
)

// An edit is one node's work on one route, which it has read from the root's log.
type edit struct {
	*route.Route
	c        *Control
	ctx      context.Context
	revision uint64
}

// errOvertaken means that another node has changed the route, and has taken over its unfinished work.
var errOvertaken = errs.New(errs.OutcomeUnknown, "another node changed the topic's route at the same time")

// edit runs work on a topic's route, and returns the route as work has left it. It first waits for a change that another node is making,
// since two that kept taking it over from each other would never finish.
func (c *Control) edit(ctx context.Context, topic string, work func(*edit) error) (*route.Route, error) {
	return c.editAfter(ctx, topic, sighting{}, work)
}

// editAfter is edit for a caller that has already watched the route.
func (c *Control) editAfter(ctx context.Context, topic string, seen sighting, work func(*edit) error) (*route.Route, error) {
	if v := c.net.View(); v.Cells == nil || v.Self != route.Root {
		return nil, refuse("add a cell first: tercet cell add", "this cluster is not the first cell of an installation")
	} else if v.Detached {
		return nil, c.net.Refusal()
	}
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
	defer cancel()
	unlock, err := c.lock(ctx, topic)
	if err != nil {
		return nil, err
	}
	defer unlock()
	for {
		e := &edit{Route: &route.Route{Topic: topic, Placement: route.In(route.Root)}, c: c, ctx: ctx}
		if e.revision, err = c.net.Get(ctx, route.Root, network.RoutesTable, topic, e.Route); err != nil {
			return nil, err
		}
		if e.Version != seen.version {
			seen = sighting{e.Version, time.Now()}
		}
		if e.Change != nil && time.Since(seen.since) < abandonedAfter {
			network.Sleep(ctx, 20*time.Millisecond) // the next read fails if ctx has ended
			continue
		}
		read := e.revision
		if err = work(e); !errors.Is(err, errOvertaken) || e.revision != read {
			return e.Route, err
		}
	}
}

// save stores the route under the next version, unless another node has changed it.
func (e *edit) save() error {
	e.Version++
	revision, err := e.c.net.Put(e.ctx, network.RoutesTable, e.Topic, e.Route, e.revision)
	switch errs.CodeOf(err) {
	case errs.OK:
		e.revision = revision
		e.c.net.Learn(e.Clone())
	case errs.Conflict:
		err = errOvertaken
	case errs.Overloaded:
		if e.revision == 0 && len(e.c.net.View().Routes) >= limits.RoutesMax {
			err = refuse("move or spread only the largest topics", "%d topics have a route, which is the limit", limits.RoutesMax)
		}
	}
	return err
}

// publish saves the route, and waits briefly until the other cells have it.
func (e *edit) publish() error {
	err := e.save()
	if err == nil {
		e.c.Distribute(e.ctx, network.RoutesTable, e.Topic)
	}
	return err
}

func (e *edit) step(name string) {
	e.c.log.Info("route change", "topic", e.Topic, "step", name, "epoch", e.Epoch, "open", e.Open, "draining", e.Draining)
}

// finish does the route's unfinished work.
func (e *edit) finish() error {
	if removed := e.c.net.View().Removed; e.Uses(removed) {
		e.Forget(removed)
		e.Reason, e.ChangedAt = "one of its cells was removed by force", time.Now().UTC().Truncate(time.Millisecond)
		if err := e.publish(); err != nil {
			return err
		}
	}
	if e.Change != nil {
		if err := e.change(); err != nil {
			return err
		}
	}
	_, err := e.applyCommands()
	return cmp.Or(err, e.sealPast())
}

// send applies a seal command in a cell, and returns a result code other than OK as an error. inner may be nil.
func (e *edit) send(cell route.Cell, op seal.Op, number uint64, inner []byte) error {
	command := seal.Command{Op: op, Topic: e.Topic, Epoch: e.Epoch, Number: number, Inner: inner}
	reply, err := e.c.net.Propose(e.ctx, cell, raft.Proposal{Command: command.Encode()})
	if err == nil && reply.Code != errs.OK {
		err = errs.Of(reply.Code)
	}
	return err
}

// manage applies a management command in a cell under the route's version.
func (e *edit) manage(cell route.Cell, inner engine.Command) error {
	err := e.send(cell, seal.Manage, e.Version, inner.AppendTo(nil))
	if errs.CodeOf(err) == errs.KeyChanged {
		return errOvertaken
	}
	return err
}

// raise raises the seals of cells to the route's epoch.
func (e *edit) raise(cells []route.Cell) error {
	_, failures := network.Each(cells, func(cell route.Cell) (any, error) { return nil, e.send(cell, seal.Raise, 0, nil) })
	return cmp.Or(failures...)
}

// Missing reports whether an error says that a topic or group does not exist.
func Missing(err error) bool {
	code := errs.CodeOf(err)
	return code == errs.TopicNotFound || code == errs.GroupNotFound
}

// A part is what one cell has of a topic. It is nil if the cell does not have the topic.
type part struct {
	engine.TopicInfo
	groups []engine.GroupInfo
}

func (c *Control) readPart(ctx context.Context, cell route.Cell, topic string) (*part, error) {
	a, err := c.net.Query(ctx, cell, engine.Query{Kind: engine.QueryTopic, Topic: topic})
	var p *part
	if err == nil {
		p = &part{TopicInfo: a.Topics[0]}
	}
	for after, more := "", err == nil; more; more = err == nil && a.More {
		if a, err = c.net.Query(ctx, cell, engine.Query{Kind: engine.QueryGroups, Topic: topic, After: after, Max: 1000}); len(a.Groups) > 0 {
			p.groups, after = append(p.groups, a.Groups...), a.Groups[len(a.Groups)-1].Name
		}
	}
	if Missing(err) {
		return nil, nil
	}
	return p, err
}

// readParts returns the topic's parts in those of the cells that have it.
func (c *Control) readParts(ctx context.Context, cells []route.Cell, topic string) (parts []*part, err error) {
	all, failures := network.Each(cells, func(cell route.Cell) (*part, error) { return c.readPart(ctx, cell, topic) })
	for _, p := range all {
		if p != nil {
			parts = append(parts, p)
		}
	}
	return parts, cmp.Or(failures...)
}

// empty reports whether the part has no message, delayed message or dead letter.
func (p *part) empty() bool {
	if p == nil {
		return true
	}
	for i := range p.groups {
		if p.groups[i].Parked+p.groups[i].Unsettled > 0 {
			return false
		}
	}
	return p.Next-p.First-p.Dead+p.Delayed == 0
}

// ByKey reports whether a group's guarantees need all messages with the same key in one cell.
func ByKey(s *engine.GroupSettings) bool {
	return s.Ordered || s.KeyConcurrency > 0 || s.Extra.Get("keyRate").N > 0
}

// Limited reports whether a group has a limit that must hold over all cells of its topic.
func Limited(s *engine.GroupSettings) bool { return s.MaxConcurrency > 0 || s.Extra.Get("rate").N > 0 }
