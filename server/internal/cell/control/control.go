// Package control changes an installation: it adds and removes cells, changes routes, applies management commands in all cells of a
// topic, copies the root's tables to the other cells, and balances load.
//
// Any node of the root may do this work, and two may do it at once. Each step is recorded by a conditional write of a document, and
// commands to other cells carry a number that fences earlier ones. The root's leader finishes what others have left.
package control

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/singleflight"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server/internal/cell/idle"
	"tercet.dev/tercet/server/internal/cell/memo"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

const (
	// workTimeout bounds one attempt at a change of route, a command or a copy of a table.
	workTimeout = 10 * time.Second
	// tickEvery is how often a leader looks for work.
	tickEvery = 250 * time.Millisecond
	// abandonedAfter is how long a route with unfinished work must be unchanged before another node takes it over. It exceeds the
	// wait between two steps while the holders answer.
	abandonedAfter = copyTimeout + drainWait + 300*time.Millisecond
	// sweepEvery is the least time between two passes over the draining cells and earlier epochs of all routes.
	sweepEvery = time.Second
)

// Scheduled returns the name of a schedule that publishes to the topic, or to any topic if that is empty. It is "" if there is none.
type Scheduled func(ctx context.Context, topic string) (string, error)

// Control is one node's part in administering the installation.
type Control struct {
	net       *network.Network
	node      *raft.Node
	log       hclog.Logger
	scheduled Scheduled

	// busy has a channel for each topic that this node is working on. It is closed when the work ends.
	busy      sync.Map
	refreshes singleflight.Group
	notes     notes
	// readers has the Unix time in ms at which this node last recorded a read of each topic.
	readers memo.Map[string, atomic.Int64]
	// creating has a *manageRequest for each first receive that waits at this node for its group.
	creating sync.Map
	// undiverted has the topics that Divert has just failed to move.
	undiverted sync.Map
	// Changed and Refused count the changes of route that this node has completed and given up.
	Changed, Refused atomic.Uint64
}

// New returns a Control, and registers its handlers with the network.
func New(n *network.Network, log hclog.Logger, scheduled Scheduled) *Control {
	c := &Control{net: n, node: n.Node(), log: log, scheduled: scheduled}
	askDivert.Handle(c.net, c.serveDivert)
	askConverge.Handle(c.net, c.serveConverge)
	askManage.Handle(c.net, c.serveManage)
	askGather.Handle(c.net, c.serveGather)
	askCopy.Handle(c.net, c.serveCopy)
	askStamp.HandleFrom(c.net, c.serveStamp)
	askAdopt.HandleFrom(c.net, c.serveAdopt)
	askJoin.HandleFrom(c.net, c.serveJoin)
	askActivate.HandleFrom(c.net, c.serveActivate)
	askRegional.Handle(c.net, c.serveRegional)
	askActivity.Handle(c.net, c.serveActivity)
	askLoad.HandleInCell(c.net, c.serveLoad)
	askReach.HandleInCell(c.net, c.serveReach)
	askNotes.HandleInCell(c.net, c.notes.serve)
	askNote.HandleInCell(c.net, c.serveNote)
	return c
}

// Run does the work of a cell's leader whenever this node is one, until ctx ends.
func (c *Control) Run(ctx context.Context) {
	if !c.net.Await(ctx, network.InInstallation) {
		return
	}
	var running sync.WaitGroup
	defer running.Wait()
	repeat := func(what string, every, timeout time.Duration, where func(*network.View) bool, work func(context.Context, *network.View) error) {
		running.Go(func() {
			for pause := every; syncutil.Sleep(ctx, pause); {
				v, start := c.net.View(), time.Now()
				if !v.Isolated() && where(v) {
					ctx, cancel := network.Within(ctx, timeout)
					if err := work(ctx, v); err != nil {
						c.log.Debug("cannot "+what+" now", "error", err)
					}
					cancel()
				}
				pause = max(every, min(time.Since(start), 10*every))
			}
		})
	}
	anyNode := func(*network.View) bool { return true }
	leader := func(*network.View) bool { _, leading := c.node.Leading(); return leading }
	root := func(v *network.View) bool { return v.Self == route.Root && v.Is(network.Serving) }
	rootLeader := func(v *network.View) bool { return root(v) && leader(v) }
	restoredLeader := func(v *network.View) bool { return v.RestoredRoot() && leader(v) }
	repeat("update the copy of the cells' configuration", tickEvery, workTimeout, leader, (&follower{c, map[string]time.Time{}}).pass)
	repeat("store another cell's tables", tickEvery, workTimeout, leader, c.storeLater)
	repeat("store another cell's tables", sweepEvery, workTimeout, anyNode, c.storeLater) // only a follower may have reached that cell
	repeat("apply the topics' configuration", tickEvery, 0, leader, c.converge)
	repeat("renew the drop lease", renewEvery, workTimeout, leader, c.renewDropLease)
	repeat("record the use by other regions", sweepEvery, 0, leader, c.recordOrigins)
	repeat("record the idle cells", sweepEvery, workTimeout, leader, func(ctx context.Context, _ *network.View) error { return idle.Sweep(ctx, c.net) })
	repeat("record the ends of the topics", endsEvery, 0, root, c.recordEnds)
	repeat("finish the changes of routes", tickEvery, 0, rootLeader, (&finisher{c, map[string]sighting{}, &running}).pass)
	repeat("check the draining cells", sweepEvery, 0, rootLeader, c.sweep)
	repeat("upgrade the routes", sweepEvery, 0, rootLeader, c.upgradeRoutes)
	repeat("free the unused routes", sweepEvery, 0, rootLeader, c.free)
	repeat("forget the old stream readers", readerRefresh, 0, rootLeader, c.expireReaders)
	repeat("drain the cells", sweepEvery, 0, rootLeader, (&evacuator{c, map[string]time.Time{}}).pass)
	repeat("balance the cells", balanceEvery, 0, rootLeader, (&balancer{c: c}).pass)
	repeat("resume the first cell", sweepEvery, 0, restoredLeader, func(ctx context.Context, _ *network.View) error { return c.resumeRoot(ctx) })
}

// finisher takes over the routes that another node, or an earlier attempt, has left unfinished.
type finisher struct {
	c       *Control
	seen    map[string]sighting
	running *sync.WaitGroup
}

type sighting struct {
	version uint64
	since   time.Time
}

func (f *finisher) pass(ctx context.Context, v *network.View) error {
	maps.DeleteFunc(f.seen, func(topic string, _ sighting) bool { return v.Routes[topic] == nil })
	for topic, r := range v.Routes {
		switch s := f.seen[topic]; {
		case !r.Unfinished() && !r.Uses(v.Removed):
			delete(f.seen, topic)
		case s.version != r.Version:
			f.seen[topic] = sighting{r.Version, time.Now()}
		case time.Since(s.since) >= abandonedAfter:
			f.seen[topic] = sighting{r.Version, time.Now()}
			if _, working := f.c.busy.Load(topic); !working {
				f.running.Go(func() { _, _ = f.c.editAfter(ctx, topic, s, (*edit).finish) }) // a later pass tries again
			}
		}
	}
	return nil
}

// lock makes this node's work on one topic sequential, so that its attempts do not fence each other.
func (c *Control) lock(ctx context.Context, topic string) (unlock func(), err error) {
	done := make(chan struct{})
	for {
		other, taken := c.busy.LoadOrStore(topic, done)
		if !taken {
			return func() { c.busy.Delete(topic); close(done) }, nil
		}
		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return nil, errs.New(errs.Overloaded, "another change of the topic is taking long").With(ctx.Err())
		}
	}
}

// up returns those of the cells that are up.
func (c *Control) up(cells []route.Cell) []route.Cell {
	return slices.DeleteFunc(slices.Clone(cells), func(cell route.Cell) bool { return !c.net.Up(cell) })
}

// checkUp returns an error if one of the cells is down.
func (c *Control) checkUp(cells []route.Cell) error {
	if down := route.Without(cells, c.up(cells)...); len(down) > 0 {
		return network.Unavailable(down[0])
	}
	return nil
}

// deleteWhere deletes the documents of a table in this cell that satisfy a condition.
func (c *Control) deleteWhere(ctx context.Context, table string, unwanted func(proto.StoredDocument) bool) error {
	rows, err := documents.Read(c.node.StaleQuery, table, "")
	return cmp.Or(err, network.Concurrently(slices.Values(rows), copyConcurrency, func(d proto.StoredDocument) (err error) {
		if unwanted(d) {
			_, err = c.net.Write(ctx, &proto.Document{Table: table, Key: d.Key, Delete: true, IfRevision: d.Revision})
		}
		return err
	}))
}

// inEach calls do for all cells concurrently, and returns the first error.
func inEach(cells []route.Cell, do func(route.Cell) error) error {
	return network.Concurrently(slices.Values(cells), -1, do)
}

// refuse returns the error for a change that would break a guarantee or cannot be made now.
func refuse(hint, format string, args ...any) *errs.Error {
	return errs.New(errs.Precondition, format, args...).WithHint(hint)
}
