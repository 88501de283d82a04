// Package daemon assembles a node: consensus, the HTTP server, push delivery and the Valkey port. `tercet server` and package
// server/node both start nodes through it. It leaves signals, memory limits and other process-wide state to its caller.
package daemon

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"tercet.dev/tercet/internal/buildinfo"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/aclusers"
	"tercet.dev/tercet/server/backup"
	"tercet.dev/tercet/server/debug"
	"tercet.dev/tercet/server/internal/cell"
	"tercet.dev/tercet/server/internal/cell/link"
	"tercet.dev/tercet/server/internal/console"
	"tercet.dev/tercet/server/internal/credentials"
	"tercet.dev/tercet/server/internal/deadletter"
	"tercet.dev/tercet/server/internal/declared"
	"tercet.dev/tercet/server/internal/jobqueues"
	"tercet.dev/tercet/server/internal/openport"
	"tercet.dev/tercet/server/internal/readers"
	"tercet.dev/tercet/server/internal/schedule"
	"tercet.dev/tercet/server/nodecert"
	"tercet.dev/tercet/server/push"
	"tercet.dev/tercet/server/region"
)

// SetupError is a port, certificate or other file that a node cannot start with.
type SetupError struct{ error }

// Unwrap returns the cause.
func (e SetupError) Unwrap() error { return e.error }

// Node is a running node.
type Node struct {
	// Raft is the consensus layer.
	Raft *raft.Node
	// HTTPAddr and ValkeyAddr are the advertised addresses. ValkeyAddr is empty without a Valkey port.
	HTTPAddr, ValkeyAddr string

	cfg      Config
	peerAddr string // as advertised
	log      hclog.Logger
	registry boundedRegistry
	security *Security
	http     *server.Server
	pusher   *push.Dispatcher
	console  *console.Console
	regions  *region.Router
	cells    *cell.Router
	large    largeMemory
	valkey   *valkeyPort
	readers  readers.Table
	// jobQueues counts the jobs of job frameworks.
	jobQueues *jobqueues.Monitor
	// rehearsal is nil unless the data directory is a rehearsal's. It reports whether an endpoint may get pushes.
	rehearsal func(url string) bool
	// credentials saves the tokens and users.
	credentials *credentials.Store
	// httpLimits are set by limitConnections.
	httpLimits server.Limits
	openPorts  *openport.Finder
	// linked is cells for the peer port, which is open earlier.
	linked atomic.Pointer[cell.Router]
	failed chan error // of the HTTP listeners
	// closers run in reverse order at Close.
	closers []func()
}

// Start starts a node and returns when it serves requests, which for a new cluster is after bootstrap. ctx bounds the start
// only.
func Start(ctx context.Context, c Config) (*Node, error) {
	n := &Node{cfg: c, log: c.Logger, registry: boundedRegistry{newRegistry(&c)}}
	if err := n.start(ctx); err != nil {
		n.Close()
		return nil, err
	}
	return n, nil
}

func (n *Node) start(ctx context.Context) error {
	c := &n.cfg
	if err := n.openRehearsal(); err != nil {
		return err
	}
	if err := n.confirmEntry(ctx); err != nil {
		return err
	}
	cfg, err := c.Raft()
	if err != nil {
		return err
	}
	if n.security, err = c.Security.Open(n.log, n.registry, c.Hangups); err != nil {
		return err
	}
	n.onClose(n.security.Close)
	regions, err := c.regionOptions()
	if err != nil {
		return err
	}
	n.logExposure()
	n.limitConnections()

	httpListeners, err := n.listenHTTP(ctx, &cfg.HTTPAddr)
	if err != nil {
		return err
	}
	var valkeyListeners, sentinelListeners []net.Listener
	if c.Valkey.Addr != "" {
		if valkeyListeners, err = n.listenValkey(ctx, &cfg.ValkeyAddr); err != nil {
			return err
		}
	}
	if c.Valkey.Sentinel != "" {
		if sentinelListeners, err = n.listen(ctx, "--valkey-sentinel", c.Valkey.Sentinel, &cfg.SentinelAddr); err != nil {
			return err
		}
	}
	if cfg.PeerListeners, err = n.listenPeers(ctx, &cfg.PeerAddr); err != nil {
		return err
	}
	if err := checkPeerListener(ctx, c.Peer, &cfg); err != nil {
		return err
	}
	n.HTTPAddr, n.ValkeyAddr, n.peerAddr = cfg.HTTPAddr, cfg.ValkeyAddr, cfg.PeerAddr
	certs, err := n.openPeerTLS(ctx, &cfg)
	if err != nil {
		return err
	}
	n.log.Info("starting", "version", c.Version, "node", cfg.Name, "zone", cfg.Zone, "data", cfg.Dir,
		"http", c.HTTP, "peer", c.Peer, "valkey", c.Valkey.Addr, "durability", cfg.Durability, "pid", os.Getpid())

	cfg.Logger, cfg.Registerer = n.log, n.registry
	cfg.Divert = map[string]func(context.Context, net.Conn){link.Preamble: n.serveLink}
	var waiting atomic.Pointer[string]
	cfg.Waiting = func(reason string) { waiting.Store(&reason) }
	formed := serveForming(httpListeners, n.security.TLS, &waiting, formingPatience, n.log.Named("server"))
	n.Raft, err = raft.Start(ctx, cfg)
	formed()
	if err != nil {
		return err
	}
	n.onClose(func() { _ = n.Raft.Close() }) // Shutdown reports the error
	if certs != nil {
		n.background(func(ctx context.Context) { certs.Follow(ctx, n.Raft) })
	}

	if err := n.adaptRehearsal(ctx); err != nil {
		return err
	}
	if err := n.openCells(); err != nil {
		return err
	}
	if err := n.openRegions(regions); err != nil {
		return err
	}
	n.openConsole()
	n.openJobQueues()
	if err := n.serveHTTP(httpListeners); err != nil {
		return err
	}
	c.Valkey.closeDefault = n.Raft.Founder() && c.bypassesTokens()
	if err := c.Valkey.storeSettings(ctx, n.valkeyBackend()); err != nil {
		return err
	}
	c.Valkey.reserveOutboxes = n.regions.HasNeighbours()
	n.valkey, err = c.Valkey.open(n.valkeyBackend(), valkeyListeners, sentinelListeners, n.security, c.Security.certified(), c.Insecure, c.Version, n.log, n.registry)
	n.onClose(n.valkey.close)
	if n.valkey != nil {
		n.console.SetValkey(n.valkey.srv)
		n.openPorts.Serve(n.valkey.srv)
	}
	n.registerDiagnostics(&cfg)
	return err
}

// newRegistry returns a registry with the metrics of the process.
func newRegistry(c *Config) *prometheus.Registry {
	insecure := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "tercet_insecure",
		Help: "1 when --insecure allows addresses that others can reach without authentication.",
	})
	if c.Insecure {
		insecure.Set(1)
	}
	built := buildinfo.Read(c.Version)
	info := prometheus.NewGauge(prometheus.GaugeOpts{
		Name:        "tercet_build_info",
		Help:        "1, labelled with what the binary was built from.",
		ConstLabels: prometheus.Labels{"version": built.Version, "go": built.Go, "raft": built.Raft, "pebble": built.Pebble},
	})
	info.Set(1)
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), insecure, info,
		newSharedSettings(c.Flags))
	if c.LogMetrics != nil {
		registry.MustRegister(c.LogMetrics)
	}
	return registry
}

// logExposure tells the operator who can reach the node.
func (n *Node) logExposure() {
	c := &n.cfg
	if c.Insecure {
		n.log.Warn("--insecure: whoever reaches this node's addresses can read and write everything")
	}
	public, _ := server.CheckBind(c.HTTP, true, false)
	if public && n.security.TLS == nil {
		n.log.Warn("--http can be reached from other machines without TLS: tokens and messages cross the network in clear text", "address", c.HTTP)
	}
	if !public && !c.Security.guardsHTTP() {
		n.log.Info("no tokens, issuers or client certificates are configured: HTTP is bound to the loopback interface only", "address", c.HTTP)
	}
}

// listen opens a port until Close. An advertised address with port 0 gets the port that the system chose.
func (n *Node) listen(ctx context.Context, flag, addr string, advertised *string) ([]net.Listener, error) {
	listeners, err := Listen(ctx, flag, addr)
	if err != nil {
		return nil, err
	}
	n.onClose(func() { CloseAll(listeners) })
	if err := loopbackName(flag, addr, listeners[0]); err != nil {
		n.log.Warn("listening on loopback only", "cause", err)
	}
	if host, port, _ := net.SplitHostPort(*advertised); port == "0" {
		_, port, _ = net.SplitHostPort(listeners[0].Addr().String())
		*advertised = net.JoinHostPort(host, port)
	}
	return listeners, nil
}

// openPeerTLS sets up TLS between nodes. It returns a certificate manager if the certificate comes from the cluster's own CA.
func (n *Node) openPeerTLS(ctx context.Context, cfg *raft.Config) (certs *nodecert.Manager, err error) {
	c := &n.cfg
	if c.PeerTLS != (raft.PeerFiles{}) {
		if cfg.PeerTLS, err = raft.PeerTLS(c.PeerTLS); err != nil {
			return nil, SetupError{fmt.Errorf("--peer-tls-cert: %w", err)}
		}
	}
	if !c.ownCertificates() {
		return nil, nil
	}
	certs, err = nodecert.Open(ctx, nodecert.Options{Dir: cfg.Dir, Name: cfg.Name, Token: c.PeerToken, Join: cfg.Join, Logger: n.log.Named("certificate")})
	if err != nil {
		return nil, err
	}
	cfg.PeerTLS, cfg.Enrol = certs.TLS(), certs.Enrol
	n.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "tercet_peer_certificate_expiry_timestamp_seconds",
		Help: "When the certificate that this node shows the others expires. The node renews it when a third of its life is left.",
	}, func() float64 { return float64(certs.NotAfter().Unix()) }))
	return certs, nil
}

// serveHTTP starts the HTTP server, push delivery, schedules and the notices of dead letters.
func (n *Node) serveHTTP(listeners []net.Listener) error {
	c := &n.cfg
	allow, err := push.ParseAllow(c.PushAllow)
	if err != nil {
		return err
	}
	scheduler := schedule.New(n.cells, n.cells.CheckSchedule, n.log.Named("schedule"))
	n.pusher, err = push.New(push.Options{Backend: n.cells.Local(), Cells: n.cells.Local(),
		Region: c.Region, Allow: allow, Version: c.Version,
		Logger: n.log.Named("push"), Registerer: n.registry, Schedules: scheduler.Targets, Rehearsal: n.rehearsal})
	if err != nil {
		return err
	}
	n.onClose(func() { n.pusher.Close() })
	n.background(scheduler.Run)
	notices := deadletter.New(n.cells.Local(), n.pusher, n.log.Named("dead-letter"), n.registry)
	n.background(notices.Run)
	groups := declared.New(n.Raft, n.cells)
	n.background(groups.Run)
	n.large = newLargeMemory(n.Raft.MemoryBudget())
	n.registry.MustRegister(scheduler, backup.Metric(n.Raft), n.large, groups)
	n.openPorts = openport.New(n.Raft, n.cells.AskCells)
	n.http, err = server.New(server.Options{
		Backend: n.cells, Credentials: credentials.Shared{Store: n.credentials, AskCells: n.cells.AskCells},
		LargeMemory: n.large.pool, NoteReceive: n.readers.NoteReceive, Declared: groups,
		Spool: c.Data, Version: c.Version, Logger: n.log.Named("http"), Registerer: n.registry, Gatherer: n.registry,
		PublicHosts: c.PublicHosts, VirtualClock: c.VirtualClock, Contact: server.NewNodeContact(n.cells, c.Contact),
		Authorizer: n.security.Tokens, TLS: n.security.TLS, DropHeaders: c.Security.DropHeaders, OpenValkeyPorts: n.openPorts.Find,
		Regions: n.regions, Limits: n.httpLimits,
		Extensions: append(n.extensions(scheduler), server.Extension{Due: notices.Due}, n.cells.AtRoot(groups.Extension(), "")),
	})
	if err != nil {
		return err
	}
	n.onClose(func() { _ = n.http.Close() })
	n.cells.SetHandler(n.http)
	n.pusher.Start()
	n.failed = make(chan error, len(listeners))
	for _, l := range listeners {
		go func() { n.failed <- n.http.Serve(l) }()
	}
	return nil
}

func (n *Node) extensions(scheduler *schedule.Scheduler) []server.Extension {
	return []server.Extension{
		n.cells.AtRoot(n.pusher.Extension(), ""),
		n.cells.AtRoot(scheduler.Extension(), ""),
		scheduler.ResetExtension(n.Raft.ResetDate),
		n.console.Extension(),
		nodecert.Extension(n.Raft),
		backup.Extension(n.Raft),
		debug.Extension(n.cfg.Flags),
		readers.Extension(&n.readers, n.cells),
		n.cells.AtRoot(n.jobQueues.Extension(), "", jobqueues.ListPath, jobqueues.JobsPath, jobqueues.RetryPath),
		n.cells.AtRoot(n.regions.Extension(), region.ResidencyTable, "/v1/regions", "/v1/topics/{topic}/residency"),
		n.cells.AtRoot(n.cells.GuardCredentials(aclusers.Extension(n.valkeyBackend(), n.cfg.Valkey.ACL)), ""),
		n.guardCells(n.cells.Extension()),
	}
}

func (n *Node) onClose(f func()) { n.closers = append(n.closers, f) }

// background runs f until Close.
func (n *Node) background(f func(context.Context)) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { f(ctx) })
	n.onClose(func() { cancel(); running.Wait() })
}

// Ready returns nil when the node can serve requests.
func (n *Node) Ready() error { return cmp.Or(n.cells.Ready(), n.security.Tokens.Ready()) }

// Wait returns nil when ctx ends, or the error that stops the node before that.
func (n *Node) Wait(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-n.Raft.Done():
		return fmt.Errorf("the node stopped: %w", n.Raft.Err())
	case err := <-n.failed:
		return fmt.Errorf("HTTP server: %w", err)
	case err := <-n.valkey.failures():
		return fmt.Errorf("the Valkey port: %w", err)
	}
}

// Shutdown drains the node and closes it.
func (n *Node) Shutdown() error {
	defer n.Close()
	return n.drain()
}

// Close stops the node without draining it. It does nothing after Shutdown or Close.
func (n *Node) Close() {
	for _, f := range slices.Backward(n.closers) {
		f()
	}
	n.closers = nil
}

// Listen listens on the address of a flag.
func Listen(ctx context.Context, flag, addr string) ([]net.Listener, error) {
	ls, err := server.Listen(ctx, addr)
	if err != nil {
		return nil, SetupError{fmt.Errorf("%s %s: %w", flag, addr, err)}
	}
	return ls, nil
}

// CloseAll closes listeners.
func CloseAll(ls []net.Listener) {
	for _, l := range ls {
		l.Close()
	}
}
