package streamcmd

import (
	"slices"
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/internal/argv"
	"tercet.dev/tercet/engine"
)

// Polls tracks a connection's pipelined XREADGROUP commands whose delivery may need further steps.
// A later command that uses one of their streams waits for them.
//
// Consumers and producers that share a connection would then take a commit each. They do not wait
// once a delivery has fit in one step, for as long as all do.
type Polls struct {
	// count is len(inFlight), so that other connections take no lock.
	count    atomic.Int32
	mu       sync.Mutex
	inFlight []*engine.StreamReadGroup
	fit, cut bool
}

// Begin adds a read that is about to be submitted.
func (p *Polls) Begin(read *engine.StreamReadGroup) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.inFlight = append(p.inFlight, read)
	p.count.Add(1)
}

// End removes a read whose delivery is complete. cut says that it took several steps.
func (p *Polls) End(read *engine.StreamReadGroup, cut bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.Index(p.inFlight, read)
	p.inFlight, p.fit, p.cut = slices.Delete(p.inFlight, i, i+1), p.fit || !cut, p.cut || cut
	p.count.Add(-1)
}

// Any reports whether a read is in flight.
func (p *Polls) Any() bool { return p.count.Load() > 0 }

// Delay reports whether a command must wait for the reads in flight.
func (p *Polls) Delay(spec *command.Spec, args [][]byte) bool {
	if !p.Any() {
		return false
	}
	keys := argv.Keys(spec, args)
	if len(keys) == 0 && spec.Is(command.Write) {
		return true // it may use any key
	}
	used := func(s engine.StreamPosition) bool {
		return slices.ContainsFunc(keys, func(key []byte) bool { return string(key) == argv.PlainKey(s.Key) })
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.inFlight, func(read *engine.StreamReadGroup) bool {
		return slices.ContainsFunc(read.Streams, used) && !(p.fit && !p.cut && mayPass(read, spec, args))
	})
}

// mayPass reports whether a command is what other consumers and producers send at any time, and
// removes no entry that the read has yet to deliver.
func mayPass(read *engine.StreamReadGroup, spec *command.Spec, args [][]byte) bool {
	if read.Count == 0 && read.Total == 0 {
		return false
	}
	switch spec.Name {
	case "xadd":
		add, _ := parseTrim(args, true)
		return add.trim.By == engine.TrimNone
	case "xack":
		return !read.NoAck
	case "xreadgroup":
		other, _ := parseRead(args, spec.Name, ">")
		return string(other.group) != read.Group || string(other.consumer) != read.Consumer
	}
	return false
}
