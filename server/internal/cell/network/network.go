// Package network connects a node to the other cells. It keeps the node's view of the cells and routes, a connection to every node of every
// other cell, and their health. Its methods reach a cell by number, this node's own included.
package network

import (
	"cmp"
	"context"
	"encoding/json"
	"iter"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/singleflight"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server/internal/cell/link"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

// Options configure a Network.
type Options struct {
	Node   *raft.Node
	Logger hclog.Logger
	// Shared names the document tables, besides the cells and routes, of which every cell keeps a copy.
	Shared []string
	// Reload returns once this node obeys every change that its cell has made to those tables.
	Reload func(context.Context) error
	// Await refuses messages until the cluster has been added to an installation.
	Await bool
	// Dir is the data directory, whose file system counts towards the node's load.
	Dir string
}

// Network is one node's access to all cells.
type Network struct {
	o    Options
	node *raft.Node
	log  hclog.Logger

	view   atomic.Pointer[View]
	viewMu sync.Mutex
	// cellsRevision is the highest revision in CellsTable that the view reflects.
	cellsRevision uint64

	// converged has, by topic, a version of the route that this cell is known to have applied.
	converged sync.Map
	flights   singleflight.Group
	copies    *copies
	started   time.Time
	// informedUntil is the uptime until which requests need not wait for contact with the other cells.
	informedUntil atomic.Int64
	// readyUntil is the uptime until which the node counts as ready.
	readyUntil atomic.Int64

	handlers  map[string]handler
	strangers chan struct{}
	peers     peers
	load      atomic.Pointer[wire.CellLoad]
	meter     meter
	// Forwarded counts the commands sent to each other cell.
	Forwarded [limits.CellsMax]atomic.Uint64
}

// New returns a Network with the view that the node has stored. Register handlers, then call Run.
func New(o Options) (*Network, error) {
	n := &Network{o: o, node: o.Node, log: o.Logger, started: time.Now(), handlers: map[string]handler{}, strangers: make(chan struct{}, strangersMax)}
	v := &View{Routes: map[string]*route.Route{}, Changed: make(chan struct{}), await: o.Await}
	v.Phase = v.phase()
	n.view.Store(v)
	askStatus.HandleInCell(n, func(context.Context, []byte) (*Status, error) { return n.Status(), nil })
	askLeader.Handle(n, n.serveAskLeader)
	askRoute.Handle(n, n.serveRoute)
	askIndex.HandleInCell(n, n.serveIndex)
	askTable.Handle(n, n.serveTable)
	n.copies = newCopies(o.Shared, n.readCopy, func(table string) <-chan struct{} {
		changed, _ := n.node.Watch(raft.WatchDocuments, table) // for the life of the node
		return changed
	})
	n.peers.cursors, n.peers.unchanged, n.peers.tried = map[string]uint64{}, map[copyOf]sighting{}, make(chan struct{}, 1)
	n.load.Store(new(wire.CellLoad))
	n.peers.byCell.Store(&map[route.Cell][]*peer{})
	n.peers.heard = map[route.Cell]*Status{}
	return n, n.reload(n.node.StaleQuery, false)
}

// Node returns this node.
func (n *Network) Node() *raft.Node { return n.node }

// Tables returns the tables that every cell copies from the root.
func (n *Network) Tables() []string { return append([]string{CellsTable, RoutesTable}, n.o.Shared...) }

// Shared returns those of the Tables that are not the cell layer's own.
func (n *Network) Shared() []string { return n.o.Shared }

// retryEvery is the pause before the view is read again after a failure.
const retryEvery = 100 * time.Millisecond

// reloadPause is the pause after a table has been read, as a multiple of the time that took. A burst of changes then takes few reads.
const reloadPause = 4

// Run keeps the view and the connections up to date until ctx ends.
func (n *Network) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	reload := func(query reader) error { return n.reload(query, false) }
	running.Go(func() { n.follow(ctx, CellsTable, reload) })
	running.Go(func() { n.follow(ctx, IdentityTable, reload) })
	running.Go(func() { n.follow(ctx, RoutesTable, n.loadRoutes) })
	running.Go(func() {
		// The stored state may be old or empty, and a node of another cell must not take itself for a single cluster.
		for n.Load(ctx) != nil && syncutil.Sleep(ctx, retryEvery) {
		}
	})
	if !n.Await(ctx, InInstallation) {
		return
	}
	running.Go(func() { n.copies.enforce(ctx, n.o.Reload) })
	running.Go(func() { n.forgetFreed(ctx) })
	running.Go(func() { n.recordRetirement(ctx) })
	n.connect(ctx)
}

// follow reloads a table whenever this node applies a change to it.
func (n *Network) follow(ctx context.Context, table string, reload func(reader) error) {
	changed, stop := n.node.Watch(raft.WatchDocuments, table)
	defer stop()
	for {
		start := time.Now()
		if err := reload(n.node.StaleQuery); err != nil && n.node.Err() == nil {
			n.log.Warn("cannot read the cells' configuration", "error", err)
		}
		syncutil.Sleep(ctx, min(reloadPause*time.Since(start), heartbeatEvery))
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// strangersMax bounds the connections of unknown callers that are served at once.
const strangersMax = 8

// Serve handles a connection from another cell, whose link.Preamble has been read, and closes it.
func (n *Network) Serve(ctx context.Context, conn net.Conn) {
	identity := n.View().identity
	if identity == nil {
		_ = conn.Close()
		return
	}
	release := func() {}
	defer func() { release() }()
	identity.Serve(ctx, conn, func(key link.Key) (link.Handler, bool) {
		known, from := n.View().MemberWith(key) != nil, &caller{key: key}
		from.status.Store(new(Status))
		if !known {
			select {
			case n.strangers <- struct{}{}:
				release = func() { <-n.strangers }
			default:
				return nil, false
			}
		}
		return func(ctx context.Context, r link.Request) []byte { return n.serve(ctx, from, r) }, known
	})
}

// Put stores a value as JSON in this cell, if the document is at that revision, which is 0 for a new one. It returns the new revision.
func (n *Network) Put(ctx context.Context, table, key string, value any, revision uint64) (uint64, error) {
	reply, err := n.Write(ctx, &proto.Document{Table: table, Key: key, Value: encode(value), IfRevision: revision, IfAbsent: revision == 0})
	return reply.Revision, err
}

// Write applies a command in this cell, and returns a result code other than OK as an error.
func (n *Network) Write(ctx context.Context, d *proto.Document) (raft.Reply, error) {
	return n.Apply(ctx, n.View().Self, d.AppendTo(nil))
}

// Apply is Propose, except that a result code other than OK is an error.
func (n *Network) Apply(ctx context.Context, cell route.Cell, command []byte) (raft.Reply, error) {
	reply, err := n.Propose(ctx, cell, raft.Proposal{Command: command})
	if err == nil && reply.Code != errs.OK {
		err = errs.Of(reply.Code)
	}
	return reply, err
}

// Read returns the documents of a cell's table, or the one with the key, linearizably.
func (n *Network) Read(ctx context.Context, cell route.Cell, table, key string) ([]proto.StoredDocument, error) {
	return documents.Read(n.Reader(ctx, cell), table, key)
}

// Get reads a JSON document of a cell into value, and returns its revision. That is 0, and value is unchanged, if there is none.
func (n *Network) Get(ctx context.Context, cell route.Cell, table, key string, value any) (revision uint64, err error) {
	return get(n.Reader(ctx, cell), table, key, value)
}

func get(query reader, table, key string, value any) (revision uint64, err error) {
	rows, err := documents.Read(query, table, key)
	if err != nil || len(rows) == 0 {
		return 0, err
	}
	return rows[0].Revision, json.Unmarshal(rows[0].Value, value)
}

// Within is context.WithTimeout, except that 0 means no timeout.
func Within(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if timeout == 0 {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, timeout)
}

// Each calls do for all items concurrently, and returns the results and errors in their order.
func Each[T, R any](items []T, do func(T) (R, error)) ([]R, []error) {
	results, failures := make([]R, len(items)), make([]error, len(items))
	var others sync.WaitGroup
	for i, item := range items {
		if i == len(items)-1 {
			results[i], failures[i] = do(item)
		} else {
			others.Go(func() { results[i], failures[i] = do(item) })
		}
	}
	others.Wait()
	return results, failures
}

// Collect is Each, but returns only the results without an error, and the first error.
func Collect[T, R any](items []T, do func(T) (R, error)) (good []R, _ error) {
	results, failures := Each(items, do)
	for i, err := range failures {
		if err == nil {
			good = append(good, results[i])
		}
	}
	return good, cmp.Or(failures...)
}

// EachUp is Each for cells. One that is down fails at once.
func EachUp[R any](n *Network, cells []route.Cell, do func(route.Cell) (R, error)) ([]R, []error) {
	return Each(cells, func(cell route.Cell) (none R, _ error) {
		if !n.Up(cell) {
			return none, Unavailable(cell)
		}
		return do(cell)
	})
}

// Concurrently calls do for each item, up to limit at a time, and returns the first error. Commands that
// are proposed together share log entries.
func Concurrently[T any](items iter.Seq[T], limit int, do func(T) error) error {
	var running errgroup.Group
	running.SetLimit(limit)
	for item := range items {
		running.Go(func() error { return do(item) })
	}
	return running.Wait()
}
