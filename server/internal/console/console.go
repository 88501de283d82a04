// Package console is the web console that every node serves at /: static files, and the API below /v1/console that they read.
//
// This package is part of Tercet's implementation. Applications should use server/client or server/node.
//
// The API reads this node's applied state, and that of one node in each other cell, so it responds without quorum. The browser makes changes
// through the ordinary /v1 routes, which check scopes and write the audit log. The one exception is killing a node of a development cluster.
package console

import (
	"context"
	_ "embed"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/compat/advice"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/doctor/finding"
)

//go:embed openapi.yaml
var openAPI []byte

// Options configure a Console. Node is required.
type Options struct {
	Node   *raft.Node
	Logger hclog.Logger
	// Kill ends this node's process without a drain. If it is nil, the console refuses to kill the node.
	Kill func()
	// Cells reads topics in all cells. If it is nil, the console shows those of Node's cluster.
	Cells installation
	// Diagnose, if set, runs the checks of tercet doctor.
	Diagnose func(context.Context) ([]finding.Finding, error)
}

// Valkey is what the console reads of the node's Valkey port. *compat.Server implements it.
type Valkey interface {
	Activity(maxClients int) (advice.Activity, error)
}

// Console samples one node and serves the console.
type Console struct {
	node    *raft.Node
	topics  topicReader
	cells   installation
	log     hclog.Logger
	kill    func()
	valkey  atomic.Pointer[Valkey]
	started time.Time

	checks    checks
	tracker   tracker
	history   history
	traffic   traffic
	observer  observer
	members   cache[struct{}, []member]
	expiring  cache[groupKey, float64]
	leases    cache[seriesKey, []runningMessage]
	backfills cache[backfill, []point]

	stop    context.CancelFunc
	running sync.WaitGroup
}

// New starts sampling the node. Close stops it.
func New(o Options) *Console {
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
	c := &Console{node: o.Node, topics: o.Node, cells: o.Cells, log: o.Logger, kill: o.Kill, started: time.Now()}
	if o.Diagnose != nil {
		c.checks.diagnose = c.tracker.withStalled(o.Diagnose)
	}
	if o.Cells != nil {
		c.topics = o.Cells
	}
	c.tracker.scan, c.tracker.hasCells = c.topics.Stats, c.hasCells
	c.members.ttl, c.expiring.ttl, c.backfills.ttl = membersTTL, expiringTTL, backfillTTL
	c.leases.ttl = runningTTL
	o.Node.OnAsk(subjectReport, c.answerReport)
	o.Node.OnAsk(subjectHistory, c.answerHistory)
	o.Node.OnAsk(subjectValkey, c.answerValkey)
	o.Node.OnAsk(subjectTraffic, c.answerTraffic)
	o.Node.OnAsk(subjectKill, c.answerKill)
	o.Node.OnAsk(subjectPart, c.answerPart)
	ctx, stop := context.WithCancel(context.Background())
	c.stop = stop
	c.running.Go(func() { c.run(ctx) })
	c.running.Go(func() { c.sampleTraffic(ctx) })
	return c
}

// SetValkey tells the console about the node's Valkey port.
func (c *Console) SetValkey(v Valkey) { c.valkey.Store(&v) }

// Close stops the sampling. Call it before closing the node.
func (c *Console) Close() {
	c.stop()
	c.checks.close()
	c.running.Wait()
}

// Extension returns the console's pages and routes for the HTTP server.
func (c *Console) Extension() server.Extension {
	const anyScope = server.Publish | server.Observe
	const operator = server.Admin | server.Monitor
	get := func(path string, access server.Access, scoped bool, needs need.Need, handle func(*server.Call) (any, error)) server.Route {
		return server.Route{Method: http.MethodGet, Pattern: "/v1/console/" + path, Access: access, Scoped: scoped, Needs: needs,
			Handle: func(call *server.Call) (int, any, error) {
				document, err := handle(call)
				return http.StatusOK, document, err
			}}
	}
	return server.Extension{OpenAPI: openAPI, Pages: pages{}, Routes: []server.Route{
		get("status", anyScope, true, need.Local, c.serveStatus),
		get("overview", server.Observe, true, need.Stale, c.serveOverview),
		get("history", server.Observe, true, need.Stale, c.serveHistory),
		get("topics", server.Observe, true, need.Stale, c.serveTopics),
		get("groups", server.Observe, true, need.Stale, c.serveGroups),
		get("topics/{topic}", server.Observe, false, need.Stale, c.serveTopic),
		get("topics/{topic}/messages/{messageId}/body", server.Receive, false, need.Stale, c.serveBody),
		get("cluster", operator, false, need.Local, c.serveCluster),
		get("valkey/activity", operator, false, need.Local, c.serveValkey),
		get("valkey/history", operator, false, need.Local, c.serveTrafficHistory),
		get("valkey/keys", server.Admin, false, need.Local, c.serveKeys),
		get("valkey/value", server.Admin, false, need.Local, c.serveValue),
		{Method: http.MethodPost, Pattern: "/v1/console/nodes/{id}/kill", Access: server.Admin, Needs: need.Local, Handle: c.serveKill},
	}}
}

const (
	// sampleInterval is the resolution of the charts.
	sampleInterval = 5 * time.Second
	// leaderInterval is the precision of the election times on the cluster page.
	leaderInterval = 250 * time.Millisecond
)

func (c *Console) run(ctx context.Context) {
	tick := time.NewTicker(leaderInterval)
	defer tick.Stop()
	var next time.Time
	for {
		now := time.Now()
		status := c.node.Status()
		c.observer.noteLeader(now, status.Term, status.Leader)
		// Do not sample until the node is ready, or log replay would show as traffic.
		if !now.Before(next) && c.node.Ready() == nil && c.refusal() == nil {
			next = now.Add(sampleInterval - leaderInterval/2)
			if err := c.sample(); err != nil {
				c.log.Warn("cannot sample the node", "error", err)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

func (c *Console) sample() error {
	disk, err := c.node.DiskStats()
	if err != nil {
		return err
	}
	c.observer.noteDisk(disk)
	s, err := c.tracker.measure()
	if err != nil {
		return err
	}
	c.history.record(s)
	return nil
}
