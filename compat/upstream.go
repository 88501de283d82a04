package compat

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/compat/internal/proxy"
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

// UpstreamCommand is the upstream's description of a command: its arity (including the name; -n means at least n), its keys, and its
// routing in cluster mode.
type UpstreamCommand struct {
	Arity int
	Keys  []UpstreamKeys
	// NoMulti commands are not allowed in MULTI, and ReadOnly ones change nothing. Writes is set for commands that may write, including
	// scripts.
	NoMulti, ReadOnly, Writes bool
	// Sessionless is set for commands that neither use nor change connection state and never block, so they can use a shared connection.
	Sessionless bool
	// Waits is set for commands that may block until another client acts.
	Waits bool
	// Everywhere is set for keyless commands that go to all shards. Fold is the response_policy for merging their replies.
	Everywhere bool
	Fold       string
}

// UpstreamKeys is one key specification of a command: where the keys are and how they are accessed.
type UpstreamKeys struct {
	// First is the index of the first key. If Keyword (in lower case) is set, the first key follows that keyword, and First is where the
	// search for it starts; a negative First searches backwards from the end.
	First   int
	Keyword string
	// Last is the index of the last key relative to the first, or to the end if negative. Step is the distance between keys.
	Last, Step int
	// Counted is set if an argument gives the number of keys, as in EVAL. That argument is at First+Count, and the keys start at
	// First+Skip.
	Counted     bool
	Count, Skip int
	Read, Write bool
}

// UpstreamShard is a primary of a cluster and its slot ranges, both ends included.
type UpstreamShard struct {
	Addr  string
	Slots [][2]int
}

// upstreamTable caches the upstream's COMMAND table, which is fetched once.
type upstreamTable struct {
	known  atomic.Pointer[map[string]UpstreamCommand] // the upstream's commands by name; atomic because every client command reads it
	plain  atomic.Pointer[map[string]*plainCommand]   // the commands that may take the fast path over a shared connection
	mu     sync.Mutex
	failed error
	at     time.Time
}

// upstreamCommands returns the upstream's COMMAND table. Once it has succeeded, commands can be forwarded.
func (s *Server) upstreamCommands() (map[string]UpstreamCommand, error) {
	t := &s.upstream
	if table := t.known.Load(); table != nil {
		return *table, nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if table := t.known.Load(); table != nil {
		return *table, nil
	}
	if t.failed != nil && time.Since(t.at) < proxy.RetryAfter {
		return nil, t.failed
	}
	ctx, cancel := context.WithTimeout(context.Background(), proxy.DialTimeout)
	defer cancel()
	table, err := s.opts.Upstream.KeyTable(ctx)
	if err == nil {
		err = s.proxy.LoadShards(ctx)
	}
	if t.failed, t.at = err, time.Now(); err == nil {
		t.known.Store(&table)
		t.plain.Store(plainCommands(table))
	}
	return table, err
}

func (s *Server) newProxy() *proxy.Pool {
	return &proxy.Pool{Config: proxy.Config{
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
	}}
}
