package compat

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/compat/internal/proxy"
)

// Upstream is a real server beside the log, or a cluster of them. Keys that match Options.UpstreamKeep are the log's;
// whatever is about other keys, and commands that the log does not know, go to the upstream as they came.
type Upstream interface {
	// Session opens a connection that is logged in and speaks the version of the protocol, 2 or 3. addr is one of the
	// addresses of Shards, or empty for the upstream's own; a negative database is the upstream's own, too.
	Session(ctx context.Context, addr string, version, database int) (net.Conn, error)
	// Login returns the command that logs in, nil for none, and after how long a session has to log in again, 0 for never.
	Login(ctx context.Context) (args []string, again time.Duration, err error)
	// KeyTable returns the upstream's own account of its commands, by name in lower case; subcommands are called
	// "script|load".
	KeyTable(ctx context.Context) (map[string]UpstreamCommand, error)
	// Shards returns who has which slots, nil for a server that is not in cluster mode. known are further addresses to ask
	// when the upstream's own does not answer.
	Shards(ctx context.Context, known []string) ([]UpstreamShard, error)
	// String names the upstream without its secrets.
	String() string
}

// UpstreamCommand is what COMMAND says of a command: how many words it has, the name included (at least as many if
// negative), where its keys are, and what to do with it in cluster mode.
type UpstreamCommand struct {
	Arity int
	Keys  []UpstreamKeys
	// NoMulti is set for what MULTI does not take, ReadOnly for what changes nothing, Writes for what may write, as scripts may.
	NoMulti, ReadOnly, Writes bool
	// Sessionless is set for commands that neither depend on their connection nor change it, and never wait: they may share one with
	// those of other clients.
	Sessionless bool
	// Waits is set for commands that may wait for what other clients do.
	Waits bool
	// Everywhere is set for commands without keys that go to all shards; Fold says how their replies become one, as the
	// response_policy does.
	Everywhere bool
	Fold       string
}

// UpstreamKeys are some keys of a command: where they stand, and what is done to them.
type UpstreamKeys struct {
	// First is the word of the first key. With a Keyword, in lower case, it is the word from which on that is looked for, or
	// from the end backwards if negative, and the first key follows it.
	First   int
	Keyword string
	// Last is the last key, counted from the first, or from the end if negative, and Step the way from one to the next.
	Last, Step int
	// Counted is set where the word Count says how many keys there are, the first of which is Skip words further. Both are counted from First.
	Counted     bool
	Count, Skip int
	Read, Write bool
}

// UpstreamShard is a primary of a cluster, with the slots that it has, first and last of each range.
type UpstreamShard struct {
	Addr  string
	Slots [][2]int
}

// upstreamTable is what the upstream says of its commands. It is asked once.
type upstreamTable struct {
	known  atomic.Pointer[map[string]UpstreamCommand] // every command of every client looks here
	plain  atomic.Pointer[map[string]*plainCommand]   // or here before
	mu     sync.Mutex
	failed error
	at     time.Time
}

// upstreamCommands returns the upstream's commands. Once it has succeeded, the proxy can route.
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
		Upstream: s.opts.Upstream, WriteTimeout: s.limits.WriteTimeout, Silence: s.limits.UpstreamSilence, Budget: s.memory.take, Log: s.log, Group: &s.wg,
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
