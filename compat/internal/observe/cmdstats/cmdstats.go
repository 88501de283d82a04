// Package cmdstats counts one node's Valkey commands and key lookups for INFO and the console.
package cmdstats

import (
	"bytes"
	"fmt"
	"strings"
	"sync/atomic"

	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
)

// Table holds the counters. It is safe for concurrent use.
type Table struct {
	Hits, Misses atomic.Uint64
	commands     []Command
}

// Command holds the counters of one command.
type Command struct{ Calls, Nanoseconds, Rejected, failed atomic.Uint64 }

// New returns a table of zeros.
func New() *Table { return &Table{commands: make([]Command, command.Count())} }

// Of returns the counters of a command.
func (t *Table) Of(spec *command.Spec) *Command { return &t.commands[spec.ID] }

// Replied counts the errors among n encoded replies. If there are several, they are errors, integers or
// stream IDs. c may be nil.
func (c *Command) Replied(replies []byte, n int) {
	if c == nil || len(replies) == 0 {
		return
	}
	if replies[0] == '-' {
		c.failed.Add(1)
	}
	if n > 1 {
		c.failed.Add(uint64(bytes.Count(replies, []byte("\n-"))))
	}
}

// Answered counts the keys that a read has looked up.
func (t *Table) Answered(kind proto.QueryKind, a *proto.Answer) {
	switch kind {
	case proto.QueryCall:
		reply, _ := query.Call{}.UnpackAnswer(*a)
		t.Hits.Add(reply.Hits)
		t.Misses.Add(reply.Misses)
	case proto.QueryKeys:
		keys, _ := query.Keys{}.UnpackAnswer(*a)
		for i := range keys {
			t.lookedUp(keys[i].Type != proto.KeyNone)
		}
	}
}

func (t *Table) lookedUp(found bool) {
	if found {
		t.Hits.Add(1)
	} else {
		t.Misses.Add(1)
	}
}

// Reset sets all counters to zero.
func (t *Table) Reset() {
	t.Hits.Store(0)
	t.Misses.Store(0)
	for i := range t.commands {
		c := &t.commands[i]
		for _, counter := range []*atomic.Uint64{&c.Calls, &c.Nanoseconds, &c.Rejected, &c.failed} {
			counter.Store(0)
		}
	}
}

// Calls returns the calls of each command that has run, by name.
func (t *Table) Calls() map[string]uint64 {
	byName := map[string]uint64{}
	for _, parent := range command.Specs() {
		for _, spec := range append([]*command.Spec{parent}, parent.Subcommands...) {
			if calls := t.Of(spec).Calls.Load(); calls > 0 {
				byName[spec.Name] = calls
			}
		}
	}
	return byName
}

// WriteInfo writes the lines of INFO commandstats.
func (t *Table) WriteInfo(b *strings.Builder) {
	for _, parent := range command.Specs() {
		for _, spec := range append([]*command.Spec{parent}, parent.Subcommands...) {
			c := t.Of(spec)
			calls, rejected, usec := c.Calls.Load(), c.Rejected.Load(), c.Nanoseconds.Load()/1000
			if calls+rejected > 0 {
				fmt.Fprintf(b, "cmdstat_%s:calls=%d,usec=%d,usec_per_call=%.2f,rejected_calls=%d,failed_calls=%d\r\n",
					spec.Name, calls, usec, float64(usec)/float64(max(calls, 1)), rejected, c.failed.Load())
			}
		}
	}
}
