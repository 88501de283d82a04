package cell

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/push"
	"tercet.dev/tercet/server/wire"
)

// Local is a node as push delivery sees it. It reaches only its own cell's messages, but their IDs and receipts are valid in every cell,
// and its receives keep a group's limits over all of them.
type Local struct {
	*raft.Node
	r *Router
}

// Local returns the node's view of its own cell.
func (r *Router) Local() Local { return Local{r.node, r} }

// Secret is Router.Secret.
func (l Local) Secret() []byte { return l.r.Secret() }

// Holds reports whether this cell has, or may get, messages of a topic that it is allowed to deliver.
func (l Local) Holds(topic string) bool {
	v := l.r.net.View()
	return v.Is(network.Serving) && v.Route(topic).Holds(v.Self)
}

// IsHome reports whether this cell is the topic's home cell.
func (l Local) IsHome(topic string) bool {
	v := l.r.net.View()
	return v.Route(topic).Home == v.Self
}

// Propose applies a command in this cell. After a change of a subscription it waits briefly until the other cells have copied it.
func (l Local) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	v, err := l.r.view(ctx, p.Timeout)
	if err != nil {
		return raft.Reply{}, err
	}
	if v.Cells == nil {
		return l.Node.Propose(ctx, p)
	}
	switch proto.Kind(p.Command[0]) {
	case proto.CmdReceive:
		if err := l.r.net.Allows(ctx, network.Push); err != nil {
			return raft.Reply{}, err
		}
		return l.r.receive(ctx, p, true)
	case proto.CmdReceiveID, proto.CmdSettle, proto.CmdDocument:
		return l.r.Propose(ctx, p)
	case proto.CmdAnnounced:
		c := decode[*proto.Announced](p.Command)
		for i := range c.Receipts {
			c.Receipts[i] = network.LocalReceipt(c.Receipts[i])
		}
		p = with(p, c)
	case proto.CmdGroupOverride:
		if err := l.createFromRoute(ctx, v, decode[*proto.GroupOverride](p.Command)); err != nil {
			return raft.Reply{}, err
		}
		defer l.r.overrides.noteChange()
	}
	return l.r.net.Propose(ctx, v.Self, p)
}

// createFromRoute converges on the latest route before an override creates a group, because the route may
// have the group's start and losses. A cell that returns can copy a subscription before the routes.
func (l Local) createFromRoute(ctx context.Context, v *network.View, o *proto.GroupOverride) error {
	rt := v.Route(o.Topic)
	if v.Self == route.Root || o.Settings == nil || !rt.Desired.Active() {
		return nil
	}
	if _, err := query.With(l.Node.StaleQuery, query.Group{Topic: o.Topic, Group: o.Group}); err == nil {
		return nil
	}
	sources := []route.Cell{route.Root}
	if !l.r.net.Up(route.Root) {
		sources = v.IDs()
	}
	for _, cell := range sources {
		rt = l.r.net.Refresh(ctx, o.Topic, rt, cell)
	}
	return l.r.net.Converge(ctx, rt)
}

// Query reads this cell's state.
func (l Local) Query(ctx context.Context, q proto.Query) (proto.Answer, error) {
	return l.query(ctx, q, false)
}

// StaleQuery reads this node's applied state.
func (l Local) StaleQuery(q proto.Query) (proto.Answer, error) {
	return l.query(context.Background(), q, true)
}

func (l Local) query(ctx context.Context, q proto.Query, stale bool) (proto.Answer, error) {
	q.ID = network.LocalID(q.ID)
	if q.Kind == proto.QueryGrant {
		_, q.From = route.Split(q.From)
	}
	return l.r.net.QueryAs(ctx, l.r.net.View().Self, q, stale)
}

// QueryAll is Router.Query for decisions, so its lists leave out no cell.
func (l Local) QueryAll(ctx context.Context, q proto.Query) (proto.Answer, error) {
	return l.r.query(ctx, q, completeRead)
}

// ProposeAll is Router.Propose.
func (l Local) ProposeAll(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	return l.r.Propose(ctx, p)
}

// IsRoot reports whether this is the first cell.
func (l Local) IsRoot() bool { return l.r.net.View().Self == route.Root }

// AskOtherLeaders sends a request to the leader of each other cell. It returns the answers that arrived, and an error if one is missing.
func (l Local) AskOtherLeaders(ctx context.Context, subject string, question []byte) ([][]byte, error) {
	v := l.r.net.View()
	answers, failures := network.EachUp(l.r.net, route.Without(v.IDs(wire.CellActive, wire.CellDraining), v.Self), func(cell route.Cell) ([]byte, error) {
		return l.r.net.AskLeader(ctx, cell, subject, question)
	})
	return slices.DeleteFunc(answers, func(answer []byte) bool { return len(answer) == 0 }), cmp.Or(failures...)
}

// OtherNodes returns the addresses of the other cells' nodes.
func (l Local) OtherNodes() (nodes []raft.NodeStatus) {
	v := l.r.net.View()
	for _, m := range v.Cells {
		for i := 0; m.ID != v.Self && i < len(m.Nodes); i++ {
			nodes = append(nodes, raft.NodeStatus{HTTP: m.Nodes[i].HTTP, Peer: m.Nodes[i].Peer})
		}
	}
	return nodes
}

// Load reads the payloads of deliveries of this cell.
func (l Local) Load(ds []proto.Delivery) error {
	for i := range ds {
		ds[i].ID, ds[i].Receipt = network.LocalID(ds[i].ID), network.LocalReceipt(ds[i].Receipt)
	}
	err := l.Node.Load(ds)
	for i := range ds {
		network.QualifyDelivery(l.r.net.View().Self, &ds[i])
	}
	return err
}

// CheckGroup returns an error if a subscription would make a group deliver by key, from messages whose keys are split between cells.
func (l Local) CheckGroup(ctx context.Context, topic, group string, s *proto.GroupSettings) error {
	return l.r.control.CheckGroup(ctx, l.r.net.View().Route(topic), &proto.GroupSet{Topic: topic, Group: group}, s)
}

// CreateGroups adds a subscription's group to the routes of the matching topics. A cell that lacks the
// subscription then keeps acknowledged messages for the group or, with missed, counts expired ones.
func (l Local) CreateGroups(ctx context.Context, pattern, group string, missed bool) error {
	return network.Concurrently(maps.Values(l.r.net.View().Routes), 1024, func(rt *route.Route) error {
		d := rt.Desired
		if !push.Matches(pattern, rt.Topic) || !d.Active() || !d.Exists() {
			return nil
		}
		if !missed && d.TopicSettings().DropAcknowledged || missed && d.Group(group) == nil {
			return l.r.control.CreateGroup(ctx, rt.Topic, group, false)
		}
		return nil
	})
}

// Watch is raft.Node.Watch, except that raft.WatchTopics also reports when Holds may have changed.
func (l Local) Watch(kind raft.WatchKind, name string) (<-chan struct{}, func()) {
	topics, stop := l.Node.Watch(kind, name)
	if kind != raft.WatchTopics {
		return topics, stop
	}
	both, done := make(chan struct{}, 1), make(chan struct{})
	changed := l.r.net.View().Changed
	go func() {
		for {
			select {
			case <-topics:
			case <-changed:
				changed = l.r.net.View().Changed
			case <-done:
				return
			}
			select {
			case both <- struct{}{}:
			default:
			}
		}
	}()
	return both, sync.OnceFunc(func() { stop(); close(done) })
}
