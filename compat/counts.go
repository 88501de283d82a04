package compat

import (
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/observe/cmdstats"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
)

// counts holds the statistics counters that INFO reports.
type counts struct {
	connections, commands, rejected atomic.Uint64
	// input and output count bytes; reads and writes count the I/O calls.
	input, output, reads, writes atomic.Uint64
	errors                       errorCounts
	rates                        rates
	// expiredBefore is the engine's count of expired keys at the last reset.
	expiredBefore atomic.Uint64
}

// reset sets every total to zero, for CONFIG RESETSTAT. Prometheus counters are separate and never go down.
func (c *counts) reset(now time.Time, expired uint64) {
	c.expiredBefore.Store(expired)
	c.errors.mu.Lock()
	clear(c.errors.by)
	c.errors.mu.Unlock()
	c.rates.mu.Lock()
	defer c.rates.mu.Unlock()
	for _, total := range []*atomic.Uint64{&c.connections, &c.commands, &c.rejected, &c.input, &c.output, &c.reads, &c.writes} {
		total.Store(0)
	}
	c.rates.last, c.rates.base = sample{at: now}, sample{}
}

func (c *counts) wrote(bytes int) {
	c.writes.Add(1)
	c.output.Add(uint64(bytes))
}

// ran counts a command that is about to run, and returns its statistics.
func (s *Server) ran(spec *command.Spec) *cmdstats.Command {
	s.metrics.ran(spec)
	stats := s.stats.Of(spec)
	stats.Calls.Add(1)
	return stats
}

// countLookups makes a read count its keyspace hits and misses when its reply is written.
func (s *Server) countLookups(op *operation.Op) {
	if op.Query == nil {
		return
	}
	kind, format := op.Query.Kind, op.Format
	op.Format = func(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
		if a != nil {
			s.stats.Answered(kind, a)
		}
		format(w, r, a)
	}
}

// counted wraps a client's connection to count the bytes read, for INFO.
type counted struct {
	io.Reader
	to *counts
}

// Read implements io.Reader.
func (r counted) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	r.to.reads.Add(1)
	r.to.input.Add(uint64(n))
	return n, err
}

// errorCounts counts error replies by their first word.
type errorCounts struct {
	mu sync.Mutex
	by map[string]uint64
}

func (e *errorCounts) add(text string) {
	prefix, _, _ := strings.Cut(text, " ")
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.by == nil {
		e.by = map[string]uint64{}
	}
	e.by[prefix]++
}

func (e *errorCounts) total() (n uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, k := range e.by {
		n += k
	}
	return n
}

// rates computes per-second rates without a goroutine: each call compares the totals with a sample that an earlier call took at least a
// second ago.
type rates struct {
	mu         sync.Mutex
	last, base sample
}

// sample holds counts of commands, input bytes and output bytes: either the totals at the time at, or the rates per second.
type sample struct {
	at                      time.Time
	commands, input, output float64
}

func (r *rates) look(at time.Time, c *counts) sample {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := sample{at, float64(c.commands.Load()), float64(c.input.Load()), float64(c.output.Load())}
	if now.at.Sub(r.last.at) >= time.Second {
		r.base, r.last = r.last, now
	}
	if r.base.at.IsZero() {
		return sample{}
	}
	d := now.at.Sub(r.base.at).Seconds()
	return sample{now.at, (now.commands - r.base.commands) / d, (now.input - r.base.input) / d, (now.output - r.base.output) / d}
}
