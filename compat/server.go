package compat

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"

	"tercet.dev/tercet/compat/acl"
	"tercet.dev/tercet/compat/internal/monitor"
	"tercet.dev/tercet/compat/internal/peers"
	"tercet.dev/tercet/compat/internal/proxy"
	"tercet.dev/tercet/compat/internal/pubsub"
	"tercet.dev/tercet/compat/internal/sentinel"
	"tercet.dev/tercet/raft"
)

// Options are what a Server is made with. Backend is required; the zero value of everything else means its default.
type Options struct {
	Backend Backend
	// Version is this program's, shown by INFO, HELLO and LOLWUT.
	Version string
	// Logger receives the server's log; the default discards it.
	Logger hclog.Logger
	// Registerer receives the server's metrics; the default is a registry of its own.
	Registerer prometheus.Registerer
	// Cluster presents the nodes as a Valkey cluster of one shard: CLUSTER answers, and a node that does not lead sends
	// clients to the one that does. Otherwise every node looks like a primary of its own and passes requests on.
	Cluster bool
	// MasterNames are the names that SENTINEL MASTERS lists (default mymaster). The other SENTINEL commands accept any name.
	MasterNames []string
	// FlushAllowed offers FLUSHALL and FLUSHDB.
	FlushAllowed bool
	// ReserveOutboxes denies all users the keys that hold the messages deferred for neighbouring regions.
	ReserveOutboxes bool
	// Users are the users of an access file, with UsersFrom as its name. Without a file users are documents, the same on
	// all nodes, and ACL SETUSER changes them.
	Users     []*acl.User
	UsersFrom string
	// Insecure lets clients from other machines in although the default user needs no password.
	Insecure bool
	// TLS, when set, is spoken on every connection; ClientCertificates says that it lets nobody in without a certificate.
	TLS                *tls.Config
	ClientCertificates bool
	// CertificateUsers makes a client the user that its certificate's common name says, if there is such a user and it is on
	// (Valkey's tls-auth-clients-user CN).
	CertificateUsers bool
	// Upstream, when set, is a real server that answers what the log does not: commands on keys that match no pattern of
	// UpstreamKeep, and commands that the log does not know.
	Upstream     Upstream
	UpstreamKeep []string
	Limits       Limits
}

// Limits bound what clients can make the server hold. The zero value of a field means its default.
type Limits struct {
	// Connections bounds open connections (default 16384).
	Connections int
	// OutputBytes bounds the replies that a client has not taken (default 64 MiB).
	OutputBytes int
	// MemoryBytes bounds input and output of all clients together (default 256 MiB). Entries that are put together from parts
	// take half as much besides.
	MemoryBytes int64
	// LargeBytes bounds the commands, transactions and replies above 4 MiB of all clients together (default 1 GiB). They count
	// against neither MemoryBytes nor OutputBytes.
	LargeBytes int64
	// WriteTimeout is how long a client may take nothing of what was sent (default 60 s).
	WriteTimeout time.Duration
	// CommandTimeout is the longest pause within a command (default 60 s), LoginTimeout how long a client that has to
	// authenticate may take before (30 s).
	CommandTimeout, LoginTimeout time.Duration
	// IdleTimeout is the longest silence between two commands; 0, the default, is no limit: Valkey has none, and pools
	// keep connections for hours. Clients that are gone are found by keep-alive probes within two minutes.
	IdleTimeout time.Duration
	// RequestTimeout is how long a command may be held, through an election for instance, before it fails (default
	// 4.5 s: clients give up after 5 s, and some repeat then what may have happened). Time spent
	// waiting for the leader's scripts and large transactions does not count.
	RequestTimeout time.Duration
	// UpstreamSilence is how long the upstream may send nothing over a connection that clients share, and owe a reply all the while (default
	// 5 s). Its machine is taken for lost then, and the name dialled anew.
	UpstreamSilence time.Duration
	// TransactionBytes bounds what MULTI queues (default 512 MiB), Watches the keys of WATCH (default 4096).
	TransactionBytes, Watches int
	// PipelineCommands and PipelineBytes bound the writes of one connection whose outcome is awaited (defaults 4096 and 8 MiB).
	PipelineCommands, PipelineBytes int
	// AuthFailures is the number of failed logins a second, by all clients, above which answers are slowed down
	// (default 50).
	AuthFailures int
}

func (l *Limits) setDefaults() {
	def := func(v *int, d int) {
		if *v <= 0 {
			*v = d
		}
	}
	defTime := func(v *time.Duration, d time.Duration) {
		if *v <= 0 {
			*v = d
		}
	}
	def(&l.Connections, 16384)
	def(&l.OutputBytes, 64<<20)
	if l.MemoryBytes <= 0 {
		l.MemoryBytes = 256 << 20
	}
	if l.LargeBytes <= 0 {
		l.LargeBytes = 1 << 30
	}
	defTime(&l.WriteTimeout, time.Minute)
	defTime(&l.CommandTimeout, time.Minute)
	defTime(&l.LoginTimeout, 30*time.Second)
	defTime(&l.RequestTimeout, 4500*time.Millisecond)
	defTime(&l.UpstreamSilence, 5*time.Second)
	def(&l.TransactionBytes, 512<<20)
	def(&l.Watches, 4096)
	def(&l.PipelineCommands, 4096)
	def(&l.PipelineBytes, 8<<20)
	def(&l.AuthFailures, 50)
}

// Server answers the Valkey protocol for one node.
//
// A stop has the same steps as the HTTP server's: Drain (blocked reads end as if their time were over), the node's own
// drain, Shutdown, and the node's Close.
type Server struct {
	sealed   atomic.Pointer[sealed]
	backend  Backend
	opts     Options
	log      hclog.Logger
	limits   Limits
	metrics  *metrics
	users    *acl.Store
	usersRev atomic.Uint64
	level    atomic.Uint32 // a feature level that the cluster is known to have reached
	usersMu  sync.Mutex    // orders loads of the users
	// usersFresh is when a failed login last had them read, in nanoseconds.
	usersFresh atomic.Int64
	start      sync.Once
	warnOnce   sync.Once // the first client that protected mode turns away
	aclLog     aclLog
	audits     audits
	// large is the budget for Limits.LargeBytes.
	memory, large memory
	// staged holds a place for each large entry on its way in, wholes a byte for each of those that are put together.
	staged, wholes *semaphore.Weighted
	wholesMax      int64
	clients        clients
	bus            *pubsub.Bus
	peers          peers.Group
	sentinel       *sentinel.Sentinel
	feed           monitor.Feed
	scripts        *scriptRunner
	trackers       trackers
	blocked        atomic.Int64
	started        time.Time
	runID          string
	zone           string // of this node, which never changes
	counts         counts
	logins         logins
	upstream       upstreamTable
	proxy          *proxy.Pool // nil without an upstream

	// draining is closed by Drain, closing when no more connections are taken.
	draining, closing chan struct{}
	drainOnce         sync.Once
	closeOnce         sync.Once
	wg                sync.WaitGroup

	mu        sync.Mutex
	listeners map[net.Listener]struct{}
	closed    bool
}

// New makes a Server. It starts no goroutine before Serve.
func New(o Options) (*Server, error) {
	if o.Backend == nil {
		return nil, errors.New("compat: no backend")
	}
	o.Limits.setDefaults()
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
	if o.Registerer == nil {
		o.Registerer = prometheus.NewRegistry()
	}
	if o.Version == "" {
		o.Version = "0.0.0"
	}
	s := &Server{
		backend: o.Backend, opts: o, log: o.Logger, limits: o.Limits, users: acl.NewStore(),
		memory: memory{max: o.Limits.MemoryBytes}, large: memory{max: o.Limits.LargeBytes}, started: time.Now(),
		draining: make(chan struct{}), closing: make(chan struct{}), listeners: map[net.Listener]struct{}{},
		runID: randomHex(20), zone: o.Backend.Status().Zone,
	}
	s.counts.rates.last.at = s.started
	s.wholesMax = max(o.Limits.MemoryBytes/2, 1)
	s.staged, s.wholes = semaphore.NewWeighted(stagedMax), semaphore.NewWeighted(s.wholesMax)
	s.bus = pubsub.NewBus()
	s.peers.Transport, _ = o.Backend.(peers.Transport)
	s.clients.init(s.peers.Transport != nil)
	s.sentinel = newSentinel(s)
	s.peers.Handlers = s.peerHandlers()
	s.scripts = newScriptRunner(s)
	if o.UsersFrom != "" {
		s.users.Replace(o.Users, true)
	}
	var err error
	if s.metrics, err = newMetrics(o.Registerer, s); err != nil {
		return nil, fmt.Errorf("compat: %w", err)
	}
	if o.Upstream != nil {
		s.proxy = s.newProxy()
	}
	return s, nil
}

// Serve answers clients on the listener until Shutdown or Close, and then returns nil. The listener is closed.
func (s *Server) Serve(l net.Listener) error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		l.Close()
		return nil
	}
	s.listeners[l] = struct{}{}
	s.mu.Unlock()
	s.start.Do(s.begin)
	var pause time.Duration
	for {
		nc, err := l.Accept()
		if err == nil {
			pause = 0
			s.accept(nc)
			continue
		}
		select {
		case <-s.closing:
			return nil
		default:
		}
		var temporary interface{ Temporary() bool }
		if !errors.As(err, &temporary) || !temporary.Temporary() {
			return err
		}
		// Out of file descriptors, say: others may close theirs.
		pause = min(max(2*pause, 5*time.Millisecond), time.Second)
		s.log.Warn("cannot accept connections", "error", err)
		select {
		case <-time.After(pause):
		case <-s.closing:
			return nil
		}
	}
}

// begin starts what serves all connections.
func (s *Server) begin() {
	if b, ok := s.backend.(Broadcaster); ok {
		b.OnBroadcast(s.received)
	}
	if b, ok := s.backend.(KeyFollower); ok {
		b.OnKeys(s.keysChanged)
	}
	s.firstUsers()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return
	}
	leaderChanged, endWatch := s.backend.Watch(raft.WatchLeader, "")
	s.sentinel.Start(&s.wg, leaderChanged, s.closing)
	s.wg.Go(func() {
		<-s.closing
		endWatch()
	})
	if s.opts.UsersFrom != "" {
		return
	}
	s.wg.Add(1)
	go func() {
		defer s.wg.Done()
		s.watchUsers()
	}()
}

// errTooMany and errProtected are all that a connection hears that is not taken.
const (
	errTooMany   = "-ERR max number of clients reached\r\n"
	errProtected = "-DENIED Tercet is running in protected mode: no user with a password is configured, so only connections from " +
		"this machine are accepted. Configure users with --valkey-acl or ACL SETUSER, or start the node with --insecure.\r\n"
)

// accept takes a connection or turns it away.
func (s *Server) accept(nc net.Conn) {
	s.counts.connections.Add(1)
	if tcp, ok := nc.(*net.TCPConn); ok {
		// A client that is gone without a word is found within 90 seconds.
		_ = tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: 30 * time.Second, Interval: 15 * time.Second, Count: 4})
	}
	refuse := func(reason, text string) {
		s.counts.rejected.Add(1)
		s.metrics.closed.WithLabelValues(reason).Inc()
		if s.opts.TLS == nil {
			nc.SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
			_, _ = nc.Write([]byte(text))
		}
		nc.Close()
	}
	if s.protected(nc) {
		s.warnOnce.Do(func() {
			s.log.Warn("protected mode refused a remote client; give the default user a password or turn it off", "client", nc.RemoteAddr().String())
		})
		refuse("protected", errProtected)
		return
	}
	if s.opts.TLS != nil {
		nc = tls.Server(nc, s.opts.TLS)
	}
	c := newConn(s, nc)
	if !s.clients.add(c, s.limits.Connections) {
		refuse("connections", errTooMany)
		return
	}
	if s.proxy != nil {
		c.up = s.proxy.NewClient(proxied{c}, c.id)
	}
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		s.clients.remove(c)
		nc.Close()
		return
	}
	s.wg.Add(2)
	s.mu.Unlock()
	go func() {
		defer s.wg.Done()
		c.write()
	}()
	go func() {
		defer s.wg.Done()
		c.serve()
	}()
}

// protected reports whether a connection from another machine must be turned away because nobody is asked for a password.
func (s *Server) protected(nc net.Conn) bool {
	if s.opts.Insecure {
		return false
	}
	if u := s.users.Default(); !u.Enabled || !u.NoPassword {
		return false
	}
	if s.opts.TLS != nil && s.opts.ClientCertificates {
		return false
	}
	addr, ok := remoteIP(nc)
	return !ok || !addr.IsLoopback()
}

func remoteIP(nc net.Conn) (netip.Addr, bool) {
	tcp, ok := nc.RemoteAddr().(*net.TCPAddr)
	if !ok {
		return netip.Addr{}, false
	}
	return tcp.AddrPort().Addr().Unmap(), true
}

// Drain ends blocked reads, which are answered as if their time were over.
func (s *Server) Drain() { s.drainOnce.Do(func() { close(s.draining) }) }

// Shutdown stops accepting connections, lets commands that are being carried out finish, answers them, and closes. When ctx
// ends it closes what is left. It implies Drain.
func (s *Server) Shutdown(ctx context.Context) error {
	s.Drain()
	s.stopListening()
	for _, c := range s.clients.list() {
		c.finish("shutdown")
	}
	done := make(chan struct{})
	go func() {
		s.wg.Wait()
		close(done)
	}()
	select {
	case <-done:
		return s.Close()
	case <-ctx.Done():
		err := s.Close()
		<-done
		return errors.Join(ctx.Err(), err)
	}
}

// Close stops at once.
func (s *Server) Close() error {
	s.Drain()
	s.stopListening()
	for _, c := range s.clients.list() {
		c.kill("")
	}
	s.wg.Wait()
	return nil
}

func (s *Server) stopListening() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	s.closeOnce.Do(func() { close(s.closing) })
	for l := range s.listeners {
		l.Close()
	}
	clear(s.listeners)
}
