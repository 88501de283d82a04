package control

import (
	"cmp"
	"context"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/internal/cell/link"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

// versionSkip is added to the versions of a restored root's routes. The lost root may have numbered commands that no copy of a route shows.
const versionSkip = 1 << 10

// activateTimeout bounds the activation of a cell, which goes on when the request for it has ended.
const activateTimeout = 5 * time.Minute

func (c *Control) serveActivate(ctx context.Context, caller link.Key, _ bool) (*network.Member, error) {
	m := c.net.View().MemberWith(caller)
	if m == nil {
		return nil, errs.Of(errs.CellUnavailable)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), activateTimeout)
	defer cancel()
	unlock, err := c.lock(ctx, "cell "+network.MemberKey(m.ID)) // no topic has this name
	if err != nil {
		return nil, err
	}
	defer unlock()
	if m, err = c.editMember(ctx, m.ID, func(m *network.Member) error { m.Fresh = false; return nil }); err != nil {
		return nil, err
	}
	if c.net.View().Member(route.Root).State == wire.CellJoining {
		err = c.resumeRoot(ctx)
	} else {
		err = c.activate(ctx, m.ID)
	}
	return cmp.Or(c.net.View().Member(m.ID), m), err
}

// activate brings a joining cell's seals and groups up to date, and then lets it serve.
func (c *Control) activate(ctx context.Context, cell route.Cell) error {
	m := c.net.View().Member(cell)
	if m == nil || m.State != wire.CellJoining || m.Fresh {
		return nil
	}
	err := level4{c}.catchUp(ctx, cell)
	if err == nil {
		err = c.bringUpToDate(ctx, cell)
	}
	// The root may have taken messages of the topics that it did not know were there.
	if err == nil && cell != route.Root && (m.Returned || len(m.Former) > 0) {
		err = c.bringUpToDate(ctx, route.Root)
	}
	if err != nil {
		return err
	}
	_, err = c.editMember(ctx, cell, func(m *network.Member) error {
		m.Returned = false
		if m.State == wire.CellJoining {
			m.State = wire.CellActive
		}
		return nil
	})
	if err != nil {
		return err
	}
	_ = c.loadEverywhere(ctx)                    // the others follow by themselves
	_, _ = askReach.AskMembers(ctx, c.net, cell) // any of them may get the first move to the cell
	c.Distribute(ctx, network.CellsTable, "")
	_ = c.raiseLevel(ctx) // the root's leader tries again
	c.log.Info("cell added", "cell", cell)
	return nil
}

// askReach waits until a node counts a cell as up.
var askReach = network.Subject[route.Cell, bool]{Name: "cell reach", Timeout: holderTimeout}

func (c *Control) serveReach(ctx context.Context, cell route.Cell) (bool, error) {
	for !c.net.Up(cell) && syncutil.Sleep(ctx, 10*time.Millisecond) {
	}
	return true, ctx.Err()
}

// askConverge has a cell converge on all routes of the root. It returns the topics that the cell has,
// although their routes do not name it.
var askConverge = network.Subject[bool, []string]{Name: "converge", Repeatable: true}

func (c *Control) serveConverge(ctx context.Context, _ bool) (strays []string, err error) {
	if err := c.net.PullRoutes(ctx); err != nil {
		return nil, err
	}
	v := c.net.View()
	err = c.converge(ctx, v)
	for _, r := range routesWhere(v, func(r *route.Route) bool { return r.Desired.Active() && !r.Holds(v.Self) }) {
		if _, err := query.With(c.node.StaleQuery, query.Topic{Name: r.Topic}); err == nil {
			strays = append(strays, r.Topic)
		}
	}
	return strays, err
}

// bringUpToDate has a cell converge, and makes it a holder of every topic of which it has messages.
func (c *Control) bringUpToDate(ctx context.Context, cell route.Cell) error {
	if err := c.advancePastSeals(ctx, cell); err != nil {
		return err
	}
	strays, err := askConverge.Ask(ctx, c.net, cell, true)
	if err != nil {
		return err
	}
	return network.Concurrently(slices.Values(strays), copyConcurrency, func(topic string) error {
		_, err := c.edit(ctx, topic, func(e *edit) error {
			p, err := c.readPart(e.ctx, cell, topic)
			if err != nil || e.Holds(cell) || !e.Desired.Active() {
				return err
			}
			if p.empty() {
				return e.clear(cell)
			}
			e.Desired.Reinstate(route.Qualify(cell, p.Incarnation))
			e.Draining = route.Union(e.Draining, []route.Cell{cell})
			return e.publish()
		})
		return err
	})
}

// advancePastSeals raises the root's versions above the routes that a cell has released or given
// up. A restored root may not know of those.
func (c *Control) advancePastSeals(ctx context.Context, cell route.Cell) error {
	documents, err := c.net.Read(ctx, cell, seal.Table, "")
	if err != nil {
		return err
	}
	v, seals := c.net.View(), map[string]seal.Record{}
	freed := v.Freed
	for _, d := range documents {
		s := seal.DecodeRecord(d.Value)
		seals[d.Key] = s
		if s.Free() || v.Routes[d.Key] == nil {
			freed.Cover(s.Number, s.Epoch)
		}
	}
	if freed != v.Freed {
		err = c.editInstallation(ctx, func(i *network.Installation) error { i.Freed.Cover(freed.Version, freed.Epoch); return nil })
	}
	overtaken := func(r *route.Route) bool {
		s := seals[r.Topic]
		return r.Desired.Active() && (s.Free() && r.Desired.Version <= s.Number || r.Epoch < s.Epoch)
	}
	return cmp.Or(err, c.editAll(ctx, routesWhere(v, overtaken), func(e *edit) error {
		if !overtaken(e.Route) {
			return nil
		}
		s := seals[e.Topic]
		e.Version, e.Epoch, e.Desired.Joined = max(e.Version, s.Number), max(e.Epoch, s.Epoch)+1, nil
		return e.publish()
	}))
}

// reattachRoot makes a restored or recovered cluster the root. It stays in the state joining until resumeRoot succeeds.
func (c *Control) reattachRoot(ctx context.Context, request joinRequest) (*network.Member, error) {
	v := c.net.View()
	if v.Cells == nil || v.Is(network.Serving) {
		return nil, refuse("give the URL of a node of the new cluster", "this cluster is the first cell already")
	}
	identity, err := c.identity(ctx)
	if err == nil {
		err = c.useToken(ctx, request.Secret, identity.Key, false)
	}
	if err != nil {
		return nil, err
	}
	if v.Is(network.Detached) && c.net.Runs(ctx, v.Member(route.Root)) {
		return nil, errStillRunning(route.Root)
	}
	// The other cells may know clusters that were the root after this one's backup.
	var former []string
	statuses, _ := network.Each(v.Cells[1:], func(m *network.Member) ([]*network.Status, error) { return c.net.Probe(ctx, m), nil })
	for _, s := range slices.Concat(statuses...) {
		former = append(former, s.Caller...)
		if v.Is(network.Detached) && len(s.Caller) > 0 && slices.Contains(s.Reaches, s.Caller[0]) {
			return nil, errStillRunning(route.Root)
		}
		if err := checkLevel(request.Level, network.Installation{MinLevel: s.MinLevel}); err != nil {
			return nil, err
		}
	}
	if err := c.stampBackup(ctx, v); err != nil {
		return nil, err
	}
	_, err = c.editMember(ctx, route.Root, func(m *network.Member) error {
		m.Replace(request.ClusterID, former...)
		m.State, m.Nodes = wire.CellJoining, request.Nodes
		return nil
	})
	if err == nil {
		_ = c.loadEverywhere(ctx) // the others follow by themselves
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), activateTimeout)
		defer cancel()
		err = c.resumeRoot(ctx)
	}
	return c.net.View().Member(route.Root), err
}

// resumeRoot activates a reattached root, and the cells that wait for it, once it has read the
// tables of every cell. Any of them may have later ones than the root's backup.
func (c *Control) resumeRoot(ctx context.Context) error {
	unlock, err := c.lock(ctx, "") // no topic has this name
	if err != nil {
		return err
	}
	defer unlock()
	if !c.net.View().RestoredRoot() || c.net.View().Member(route.Root).State != wire.CellJoining || !c.adoptTables(ctx) {
		return nil
	}
	v := c.net.View()
	others := route.Without(v.IDs(), route.Root)
	lists, failures := network.Each(others, func(cell route.Cell) ([]network.Stored, error) { return c.net.ReadRoutes(ctx, cell, "") })
	if cmp.Or(failures...) != nil {
		return nil
	}
	for i, list := range lists {
		err = cmp.Or(err, network.Concurrently(slices.Values(list), copyConcurrency, func(r network.Stored) (err error) {
			if r.Version > c.net.View().Route(r.Topic).Version {
				_, err = c.adopt(ctx, r.Route, v.Member(others[i]))
			}
			return err
		}))
	}
	if err != nil {
		return err
	}
	if err := c.repeatReleases(ctx, v.Cells[1:]); err != nil {
		return err
	}
	if err := c.skipVersions(ctx); err != nil {
		return err
	}
	if err := c.handOver(ctx); err != nil { // a cell may not have connected to the new addresses yet
		c.log.Info("cannot resume the first cell yet", "error", err)
		return nil
	}
	// The root is last, since its state makes a later pass repeat all this.
	for _, cell := range append(others, route.Root) {
		if err := c.activate(ctx, cell); err != nil {
			return err
		}
	}
	return nil
}

// skipVersions adds versionSkip to every route.
func (c *Control) skipVersions(ctx context.Context) error {
	routes, err := c.net.ReadRoutes(ctx, route.Root, "")
	if err == nil {
		err = network.Concurrently(slices.Values(routes), copyConcurrency, func(old network.Stored) error {
			r := old.Clone()
			r.Version += versionSkip
			_, err := c.net.PutRoute(ctx, old, r)
			return err
		})
	}
	return cmp.Or(err, c.net.Load(ctx))
}
