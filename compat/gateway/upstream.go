package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/internal/syncutil"
)

// Mode says how the upstream is addressed.
type Mode string

// The modes of an upstream.
const (
	// Auto detects whether the upstream is in cluster mode by asking it.
	Auto Mode = "auto"
	// Single is one primary, with or without replicas.
	Single Mode = "single"
	// Cluster is cluster mode: slots spread over shards, with MOVED and ASK redirections.
	Cluster Mode = "cluster"
)

// Target is an upstream and how to reach it.
type Target struct {
	// Addr is host:port, of the primary endpoint or the configuration endpoint. TLS certificates are checked against the host, so it should
	// be a name.
	Addr string
	// Others are alternatives to Addr: the other nodes of a Tercet cluster. They are tried in turn if a node is unreachable or not serving.
	Others []string
	// TLS is nil for a plain connection.
	TLS *tls.Config
	// Username and Password are the credentials. A password alone is the default user's AUTH token.
	Username, Password string
	// IAM, if set, generates the password from AWS credentials, in place of Password.
	IAM *IAM
	// Mode is how the upstream is addressed; empty is Auto.
	Mode Mode
	// Database is the database number to SELECT. It applies only outside cluster mode.
	Database int
	// Bulk trades latency for throughput: concurrent commands share one connection, and wait briefly to share a write.
	Bulk bool

	// tokenTime, if set, receives the Unix time in seconds of each new IAM token.
	tokenTime *atomic.Int64
	renewed   *atomic.Int64 // Unix time of the last new login on an open connection
	timeout   time.Duration // response timeout; 0 means 10 s, enough for an election
}

// ParseTarget parses an upstream address: host:port, or a redis://, rediss://, valkey:// or valkeys:// URL with
// [user[:password]@]host[:port][/database]. Several comma-separated hosts are nodes of one Tercet cluster. caFile, if set, holds additional
// trusted certificates.
func ParseTarget(s, caFile string) (Target, error) {
	var t Target
	if !strings.Contains(s, "://") {
		s = "redis://" + s
	}
	s, others := splitHosts(s)
	u, err := url.Parse(s)
	if err != nil {
		return t, errors.New("upstream: not an address of the form rediss://user:password@host:port")
	}
	host := u.Hostname()
	switch u.Scheme {
	case "redis", "valkey":
	case "rediss", "valkeys":
		t.TLS = &tls.Config{MinVersion: tls.VersionTLS12}
	default:
		return t, fmt.Errorf("upstream: scheme %q: want redis, rediss, valkey or valkeys", u.Scheme)
	}
	if host == "" {
		return t, errors.New("upstream: no host")
	}
	t.Addr = net.JoinHostPort(host, cmp.Or(u.Port(), "6379"))
	for _, a := range others {
		o, err := url.Parse("redis://" + a)
		if err != nil || o.Hostname() == "" || o.User != nil || o.Path != "" {
			return t, fmt.Errorf("upstream: %q among several addresses: want host:port", a)
		}
		t.Others = append(t.Others, net.JoinHostPort(o.Hostname(), cmp.Or(o.Port(), "6379")))
	}
	if u.User != nil {
		t.Username = u.User.Username()
		t.Password, _ = u.User.Password()
		// In redis://secret@host, "secret" is a user name. Reject that form: a password alone must be written redis://:secret@host.
		if t.Password == "" && t.Username != "" {
			return t, errors.New("upstream: a user without a password; write redis://:PASSWORD@host for a password alone")
		}
	}
	if path := strings.Trim(u.Path, "/"); path != "" {
		if t.Database, err = strconv.Atoi(path); err != nil || t.Database < 0 {
			return t, fmt.Errorf("upstream: database %q: want a number", path)
		}
	}
	if u.RawQuery != "" || u.Fragment != "" {
		return t, errors.New("upstream: nothing may follow the database; options are flags")
	}
	if caFile != "" {
		if t.TLS == nil {
			return t, errors.New("upstream: trusted certificates without TLS; write rediss://")
		}
		pool, err := x509.SystemCertPool()
		if err != nil {
			pool = x509.NewCertPool()
		}
		if err := userfile.AddCertificates(pool, caFile); err != nil {
			return t, fmt.Errorf("upstream: trusted certificates: %w", err)
		}
		t.TLS.RootCAs = pool
	}
	return t, nil
}

// splitHosts takes all hosts but the first out of scheme://user:password@a:1,b:2,c:3/database.
func splitHosts(s string) (string, []string) {
	start := strings.Index(s, "://") + 3
	rest := s[start:]
	end := len(rest)
	if i := strings.IndexAny(rest, "/?#"); i >= 0 {
		end = i
	}
	if i := strings.LastIndexByte(rest[:end], '@'); i >= 0 {
		start, rest, end = start+i+1, rest[i+1:], end-i-1
	}
	hosts := strings.Split(rest[:end], ",")
	return s[:start] + hosts[0] + rest[end:], hosts[1:]
}

// String is the target without its secrets.
func (t Target) String() string {
	scheme := "redis://"
	if t.TLS != nil {
		scheme = "rediss://"
	}
	if t.Username != "" {
		scheme += t.Username + "@"
	}
	return scheme + strings.Join(append([]string{t.Addr}, t.Others...), ",")
}

// blockingConnsMax limits the non-shared connections to each upstream server. Half may be used for the blocking XREADs that wake long
// polls, and a quarter may stay assigned to topics that publish with WAIT.
const blockingConnsMax = 4096

func (t Target) options() valkey.ClientOption {
	o := valkey.ClientOption{
		InitAddress: []string{t.Addr},
		TLSConfig:   t.TLS,
		Username:    t.Username,
		Password:    t.Password,
		SelectDB:    t.Database,
		ClientName:  "tercet-gateway",
		// No client-side cache: every read must be current. Buffers are small because each long-polled topic has its own connection.
		DisableCache:        true,
		ReadBufferEachConn:  32 << 10,
		WriteBufferEachConn: 32 << 10,
		// Only the caller knows whether a write is safe to retry after a broken connection.
		DisableRetry:      true,
		ConnWriteTimeout:  cmp.Or(t.timeout, 10*time.Second),
		BlockingPoolSize:  blockingConnsMax,
		ForceSingleClient: t.Mode == Single,
		Dialer:            net.Dialer{Timeout: 5 * time.Second, KeepAlive: time.Second},
		DialCtxFn:         dialConn,
	}
	if t.Bulk {
		o.PipelineMultiplex, o.MaxFlushDelay = -1, 200*time.Microsecond
	}
	if t.IAM != nil {
		o.AuthCredentialsFn = func(c valkey.AuthCredentialsContext) (valkey.AuthCredentials, error) {
			made, err := t.IAM.credentials(c)
			if made.Password != "" && t.tokenTime != nil {
				t.tokenTime.Store(time.Now().Unix())
				if at, ok := c.Address.(connAddr); ok && at.of.responded.Load() {
					t.renewed.Store(time.Now().Unix())
				}
			}
			return made, err
		}
		o.Username, o.Password = "", ""
	}
	return o
}

// Dial connects to the upstream, at the first of its addresses that answers.
func (t Target) Dial() (valkey.Client, error) {
	c, _, err := t.dialFrom(0)
	return c, err
}

// dialFrom tries the addresses in order, starting at index turn, and returns the index of the one that connected.
func (t Target) dialFrom(turn int) (valkey.Client, int, error) {
	addrs := append([]string{t.Addr}, t.Others...)
	var first error
	for i := range addrs {
		at := (turn + i) % len(addrs)
		t.Addr = addrs[at]
		c, err := t.dialOne()
		if err == nil {
			return c, at, nil
		}
		first = cmp.Or(first, err)
	}
	return nil, 0, first
}

func (t Target) dialOne() (valkey.Client, error) {
	o := t.options()
	if t.Mode == Cluster {
		// Repeating the address makes the client require cluster mode.
		o.InitAddress = []string{t.Addr, t.Addr}
	}
	c, err := valkey.NewClient(o)
	if err == nil {
		if err = t.checkFallback(c); err != nil {
			c.Close()
		}
	}
	if err != nil {
		return nil, fmt.Errorf("cannot connect to %s: %w%s", t, err, t.hint(err))
	}
	return c, nil
}

// hint returns a hint to append to a connection error, or "".
func (t Target) hint(err error) string {
	var dns *net.DNSError
	var authority x509.UnknownAuthorityError
	var name x509.HostnameError
	switch {
	case errors.As(err, &authority):
		return "; for a private CA, pass its certificate with --upstream-ca"
	case errors.As(err, &name):
		return "; use the endpoint's name, which its certificate is for"
	case refusedLogin(err) && t.IAM != nil:
		return "; check the cache name, user and region, that the role allows elasticache:Connect on both cache and user, and that --iam-serverless is given for a serverless cache"
	case refusedLogin(err):
		return "; check the user and password in the address (a password alone is written redis://:PASSWORD@host)"
	case errors.As(err, &dns):
		return "; cache names resolve only inside their VPC: connect from there, or share its DNS"
	case notDialled(err):
		return "; check the address and port, and that the cache's security group admits this machine"
	case t.TLS != nil && errors.Is(err, context.DeadlineExceeded):
		return "; a server without encryption in transit does not respond to rediss://: write redis://"
	case t.Mode == Cluster && strings.Contains(err.Error(), "cluster support disabled"):
		return "; leave --upstream-mode out"
	case strings.HasPrefix(err.Error(), "NOPERM") && strings.Contains(err.Error(), "cluster"):
		return "; add " + clusterRules + " to the user's access string"
	case t.TLS == nil && broken(err):
		return "; a server with encryption in transit closes plain connections: write rediss://"
	}
	return ""
}

// Upstream holds the client for a Target and replaces it when the primary moves, because only a new connection resolves the endpoint's name
// again. It is safe for concurrent use.
type Upstream struct {
	target   Target
	log      hclog.Logger
	current  atomic.Pointer[clientRef]
	retiring sync.WaitGroup
	mu       sync.Mutex
	turn     int       // index of the address that the current client dialled
	dialling *dialling // nil unless a dial is in progress
	closed   bool
}

// clientRef wraps a Valkey client so that it is closed only when no call is using it, because closing it during a call would make that
// call's outcome unknown. Each call holds the read lock of users.
type clientRef struct {
	valkey.Client
	users   sync.RWMutex
	retired bool
	since   time.Time
}

// retire closes the client once nobody uses it.
func (r *clientRef) retire() {
	r.users.Lock()
	defer r.users.Unlock()
	r.retired = true
	r.Client.Close()
}

func (r *clientRef) use(f func(valkey.Client) error) error {
	r.users.RLock()
	defer r.users.RUnlock()
	if r.retired {
		return notSentError{valkey.ErrClosing}
	}
	return f(r.Client)
}

// Connect dials a target.
func Connect(t Target, log hclog.Logger) (*Upstream, error) {
	c, turn, err := t.dialFrom(0)
	if err != nil {
		return nil, err
	}
	u := &Upstream{target: t, log: log, turn: turn}
	u.current.Store(&clientRef{Client: c, since: time.Now()})
	return u, nil
}

// redialEvery is the minimum age of a client before it is replaced, so that not every failing request dials.
const redialEvery = 200 * time.Millisecond

// clusterRedial is the minimum age of a client before it is replaced in cluster mode. It is long because a cluster client handles a shard's
// failover itself, and replacing the client would drop the other shards' connections.
const clusterRedial = 10 * time.Second

// shortageRedial is the minimum age of a client before it is replaced because its server has too few replicas.
const shortageRedial = 10 * time.Second

// dialling is a reconnection to the upstream that is in progress. err is valid once done is closed.
type dialling struct {
	done chan struct{}
	err  error
}

// replace replaces the client old, unless that has already happened, and waits for the dial until ctx ends.
func (u *Upstream) replace(ctx context.Context, old *clientRef, why error) error {
	d, err := u.redial(old, why)
	if d == nil {
		return err
	}
	select {
	case <-d.done:
		return d.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// redial starts a dial to replace old, or returns the one in progress. Callers share it, because a dial can take seconds to time out. It
// returns nil if no dial is needed.
func (u *Upstream) redial(old *clientRef, why error) (*dialling, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.closed {
		return nil, errClosed
	}
	least := redialEvery
	if old.Mode() == valkey.ClientModeCluster {
		least = clusterRedial
	}
	if u.current.Load() != old || time.Since(old.since) < least {
		return nil, nil
	}
	if u.dialling == nil {
		d := &dialling{done: make(chan struct{})}
		u.dialling = d
		from := u.turn + 1
		u.retiring.Go(func() {
			c, turn, err := u.target.dialFrom(from)
			u.mu.Lock()
			u.dialling = nil
			switch {
			case err != nil:
				u.log.Debug("cannot dial the upstream", "upstream", u.target.String(), "error", err)
			case u.closed:
				c.Close()
				err = errClosed
			default:
				u.turn = turn
				u.log.Warn("reconnected to the upstream", "upstream", u.target.String(), "reason", why)
				u.current.Store(&clientRef{Client: c, since: time.Now()})
			}
			u.mu.Unlock()
			d.err = err
			close(d.done)
			if err == nil {
				old.retire()
			}
		})
	}
	return u.dialling, nil
}

// Close waits for calls in progress and disconnects.
func (u *Upstream) Close() {
	u.mu.Lock()
	first := !u.closed
	u.closed = true
	u.mu.Unlock()
	if first {
		u.current.Load().retire()
	}
	u.retiring.Wait()
}

var errClosed = errors.New("the gateway is closed")

// isReply reports whether err is an error reply from the server that begins with one of the prefixes.
func isReply(err error, prefixes ...string) bool {
	ve, ok := valkey.IsValkeyErr(err)
	return ok && slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(ve.Error(), p) })
}

// notWritable reports whether err means that the server is not a writable primary at the moment. The command did not run.
func notWritable(err error) bool {
	return isReply(err, "READONLY", "LOADING", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "UNBLOCKED", "MOVED", "ASK", "BUSY ", "max number of clients")
}

// transient reports whether a retry after err needs no new client: a migrating or unassigned slot, a loading data set, a cluster election,
// a long-running script, or too many connections.
func transient(err error) bool {
	return errors.Is(err, valkey.ErrNoSlot) || isReply(err, "TRYAGAIN", "LOADING", "CLUSTERDOWN", "BUSY ", "max number of clients") || redirected(err)
}

// redirected reports whether err is MOVED or ASK. The shared client follows these itself, but a dedicated connection must be replaced.
func redirected(err error) bool { return isReply(err, "MOVED", "ASK") }

// renewing reports whether an open connection has reauthenticated with a new IAM token in the last few seconds.
func (t Target) renewing() bool {
	return t.renewed != nil && time.Since(time.Unix(t.renewed.Load(), 0)) < 2*responseTimeout
}

// refusedLogin reports whether credentials were refused, which for IAM means that the token was too old.
func refusedLogin(err error) bool { return isReply(err, "WRONGPASS", "NOAUTH") }

// Use runs f once with the current client. If f's error shows a broken connection, a rejected login or a moved primary, it replaces the
// client for the next call.
func (u *Upstream) Use(f func(valkey.Client) error) error {
	ref := u.current.Load()
	err := ref.use(f)
	if err != nil && !valkey.IsValkeyNil(err) && (notWritable(err) && (!transient(err) || len(u.target.Others) > 0) || refusedLogin(err) || broken(err)) {
		_ = u.replace(context.Background(), ref, err) // if reconnecting fails, the next call reports the error
	}
	return err
}

// Unreachable reports whether err is a connection failure, as opposed to an error reply.
func Unreachable(err error) bool { return broken(err) }

// broken reports whether an error came from the connection.
func broken(err error) bool {
	var ne net.Error
	return errors.As(err, &ne) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, valkey.ErrClosing)
}

// call retries f until it succeeds, fails permanently, or ctx ends. Errors that mean the command did not run are always retried, on a new
// client if needed. If repeatable is set, so is a connection that broke during f.
func (u *Upstream) call(ctx context.Context, repeatable bool, f func(valkey.Client) error) error {
	delay := 20 * time.Millisecond
	for {
		ref, begun := u.current.Load(), monotonic()
		err := ref.use(f)
		if refusedLogin(err) && u.target.renewing() {
			// If a new login on an open connection fails, the client returns that error for all commands in flight, which may have run.
			// Hide its type, so that the outcome counts as unknown.
			err = errors.New(err.Error())
		}
		switch {
		case err == nil:
			return nil
		case notWritable(err), refusedLogin(err), neverSent(err), idleSince(err, begun):
		case hasKnownOutcome(err):
			if errors.Is(err, errs.Of(errs.ZonesUnavailable)) && time.Since(ref.since) > shortageRedial {
				_, _ = u.redial(ref, err) // reconnect after a replica shortage: the endpoint's DNS name may point to a new primary
			}
			return err
		case ctx.Err() != nil:
			return abandonedError(repeatable, err)
		case isServerError(err):
			return u.serverError(err)
		case !repeatable:
			_, _ = u.redial(ref, err) // reconnect in the background: this call fails without waiting for the new connection
			return errs.New(errs.OutcomeUnknown, "the connection to the upstream broke during the request: %v", err)
		}
		if !transient(err) {
			if e := u.replace(ctx, ref, err); e != nil && u.isClosed() {
				return errs.Of(errs.Draining)
			}
		}
		if !syncutil.Sleep(ctx, delay) {
			return errs.New(errs.NoLeader, "the upstream is not accepting requests: %v", err)
		}
		delay = min(2*delay, time.Second)
	}
}

func (u *Upstream) isClosed() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.closed
}

// abandonedError returns the error for a call abandoned in flight: outcome unknown, unless it is safe to retry.
func abandonedError(repeatable bool, err error) error {
	if repeatable {
		return errs.New(errs.NoLeader, "the upstream did not respond in time: %v", err)
	}
	return errs.New(errs.OutcomeUnknown, "the upstream did not respond in time: %v", err)
}

// neverSent reports whether err proves that the command was not sent. A bare valkey.ErrClosing does not: the client also returns it for
// commands in flight on a connection that it closes, such as one to a node that left the cluster.
func neverSent(err error) bool {
	_, unheard := errors.AsType[notSentError](err)
	return notDialled(err) || unheard || errors.Is(err, valkey.ErrNoSlot)
}

func notDialled(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial"
}

func hasKnownOutcome(err error) bool {
	e, ok := errors.AsType[*errs.Error](err)
	return ok && e.Code != errs.OutcomeUnknown
}

func isServerError(err error) bool {
	_, ok := valkey.IsValkeyErr(err)
	return ok
}

func (u *Upstream) serverError(err error) error {
	text := err.Error()
	switch {
	case strings.HasPrefix(text, "OOM"):
		return errs.New(errs.Overloaded, "the upstream is out of memory: %s", text)
	case strings.HasPrefix(text, "NOREPLICAS"):
		return errs.New(errs.ZonesUnavailable, "the upstream has too few replicas: %s", text)
	case strings.HasPrefix(text, "NOPERM"):
		return errs.New(errs.Forbidden, "the upstream does not allow it: %s", text)
	case strings.Contains(text, "WRONGTYPE"):
		return errs.New(errs.Conflict, "the key holds a value that is not a stream")
	case strings.HasPrefix(text, "MISCONF"):
		return errs.New(errs.DiskFull, "the upstream cannot write to its disk: %s", text)
	}
	return errs.New(errs.Internal, "the upstream refused: %s", text)
}
