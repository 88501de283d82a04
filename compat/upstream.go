package compat

import (
	"context"
	"net"
	"time"

	"tercet.dev/tercet/compat/internal/upstream/passthrough"
	"tercet.dev/tercet/compat/internal/upstream/proxy"
)

// Upstream is a Valkey server or cluster behind the Valkey port. Keys that match Options.UpstreamKeep are stored in Tercet. Commands on
// other keys, and commands that Tercet does not implement, are forwarded unchanged.
type Upstream interface {
	// Session opens an authenticated connection with RESP version 2 or 3. addr is an address from Shards, or empty for the configured one.
	// A negative database also means the configured one.
	Session(ctx context.Context, addr string, version, database int) (net.Conn, error)
	// Login returns the AUTH command, or nil, and the interval at which a session must log in again, or 0 for never.
	Login(ctx context.Context) (args []string, again time.Duration, err error)
	// KeyTable returns the upstream's COMMAND table, by lower-case name. Subcommands have names like "script|load".
	KeyTable(ctx context.Context) (map[string]UpstreamCommand, error)
	// Shards returns the slot map, or nil if the upstream is not in cluster mode. known are further addresses to try if the configured one
	// does not respond.
	Shards(ctx context.Context, known []string) ([]UpstreamShard, error)
	// String names the upstream without its secrets.
	String() string
}

// UpstreamCommand is the upstream's description of a command: its arity, its keys, and its routing in
// cluster mode.
type UpstreamCommand = passthrough.UpstreamCommand

// UpstreamKeys is one key specification of a command: where the keys are and how they are accessed.
type UpstreamKeys = passthrough.UpstreamKeys

// UpstreamShard is a primary of a cluster and its slot ranges, both ends included.
type UpstreamShard struct {
	Addr  string
	Slots [][2]int
}

func (s *Server) newProxy() *proxy.Pool {
	return &proxy.Pool{
		Upstream: s.opts.Upstream, WriteTimeout: s.limits.WriteTimeout, Silence: s.limits.UpstreamSilence, Budget: s.memory.Take, Log: s.log, Group: &s.wg,
		Passed:  func(n int) { s.metrics.passed.Add(float64(n)) },
		Refused: func(n int) { s.metrics.upstream.WithLabelValues("refused").Add(float64(n)) },
		Shards: func(ctx context.Context, known []string) ([]proxy.Shard, error) {
			shards, err := s.opts.Upstream.Shards(ctx, known)
			if shards == nil {
				return nil, err
			}
			out := make([]proxy.Shard, len(shards))
			for i, shard := range shards {
				out[i] = proxy.Shard(shard)
			}
			return out, err
		},
	}
}

func (c *conn) upstreamRequest(args [][]byte) passthrough.Request {
	return passthrough.Request{Args: args, Raw: c.r.Raw(), User: c.user, Tracking: c.tracking.on && !c.tracking.bcast}
}

// localTransaction implements passthrough.Transaction.
type localTransaction struct{ c *conn }

func (t localTransaction) Open() bool     { return t.c.multi != nil }
func (t localTransaction) Watching() bool { return len(t.c.watches.list) > 0 }
func (t localTransaction) Fail()          { t.c.failTransaction() }
func (t localTransaction) End()           { t.c.endTransaction() }

func (t localTransaction) Begin() {
	if !t.Open() {
		t.c.multi = &transaction{}
	}
}

func (t localTransaction) Take() (commands [][][]byte, failed bool) {
	if !t.Open() {
		return nil, false
	}
	for _, q := range t.c.multi.commands {
		commands = append(commands, q.args)
	}
	t.c.dropQueued()
	failed, t.c.multi = t.c.multi.dirty, nil
	return commands, failed
}
