package streamcmd

import (
	"slices"
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/conn/pipeline"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/limits"
)

// Polls tracks a connection's pipelined deliveries. Their entries are loaded after the apply, so a later
// command that may remove those waits. If a delivery may need further steps, every command on its streams waits.
//
// Consumers and producers that share a connection would then take a commit each. They do not wait
// once a delivery has fit in one step, for as long as all do.
type Polls struct {
	// count is len(inFlight), so that other connections take no lock.
	count    atomic.Int32
	mu       sync.Mutex
	inFlight []poll
	fit, cut bool
}

// poll is a command with trait.Delivers. Only an XREADGROUP is paged.
type poll struct {
	cmd   proto.Command
	use   trait.Use
	paged bool
	// passed is set if a later command on its streams has not waited for it.
	passed bool
}

func (p poll) uses(key []byte) bool {
	return p.use.AnyTopic(func(name string) bool { return string(key) == argv.PlainKey(name) })
}

// Begin adds a delivery that is about to be submitted. paged says that it may need further steps.
func (p *Polls) Begin(cmd proto.Command, paged bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	use, _ := proto.UseOf(cmd)
	p.inFlight = append(p.inFlight, poll{cmd: cmd, use: use, paged: paged})
	p.count.Add(1)
}

// Cut notes that a delivery needs further steps, so that all later commands on its streams wait. It
// reports whether one has passed it already.
func (p *Polls) Cut(cmd proto.Command) (passed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cut = true
	return slices.ContainsFunc(p.inFlight, func(x poll) bool { return x.cmd == cmd && x.passed })
}

// End removes a delivery that is complete.
func (p *Polls) End(cmd proto.Command) {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.IndexFunc(p.inFlight, func(x poll) bool { return x.cmd == cmd })
	p.fit = p.fit || p.inFlight[i].paged
	p.inFlight = slices.Delete(p.inFlight, i, i+1)
	p.count.Add(-1)
}

// Any reports whether a delivery is in flight.
func (p *Polls) Any() bool { return p.count.Load() > 0 }

// Delay reports whether a command with the effects e must wait for the deliveries in flight.
func (p *Polls) Delay(spec *command.Spec, args [][]byte, e pipeline.Effects) bool {
	if !p.Any() {
		return false
	}
	keys := argv.Keys(spec, args)
	if len(keys) == 0 && spec.Is(command.Write) {
		return true // it may use any key
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	delay := slices.ContainsFunc(p.inFlight, func(x poll) bool {
		switch {
		case !slices.ContainsFunc(keys, x.uses):
			return false
		case x.paged:
			return !p.fit || p.cut || !mayPass(x.cmd.(*proto.StreamReadGroup), spec, args)
		}
		return e.Has(pipeline.RemovesEntries)
	})
	for i := 0; i < len(p.inFlight) && !delay; i++ {
		x := &p.inFlight[i]
		x.passed = x.passed || slices.ContainsFunc(keys, x.uses)
	}
	return delay
}

// mayPass reports whether a command is what other consumers and producers send at any time, and
// removes no entry that the read has yet to deliver.
func mayPass(read *proto.StreamReadGroup, spec *command.Spec, args [][]byte) bool {
	within := func(n, limit uint64) bool { return n > 0 && n <= limit }
	if !within(read.Count, limits.DeliveryEntriesMax/uint64(len(read.Streams))) && !within(read.Total, limits.DeliveryEntriesMax) {
		return false
	}
	switch spec.Name {
	case "xadd":
		return !AddTrims(args)
	case "xack":
		return !read.NoAck
	case "xreadgroup":
		other, _ := parseRead(args, spec.Name, ">")
		return string(other.group) != read.Group || string(other.consumer) != read.Consumer
	}
	return false
}
