package streamcmd

import (
	"slices"
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/internal/argv"
	"tercet.dev/tercet/compat/internal/pipeline"
	"tercet.dev/tercet/engine"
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

// poll is a command for which Delivers holds. Only an XREADGROUP is paged.
type poll struct {
	cmd   engine.Command
	paged bool
}

// Delivers reports whether a command is XREADGROUP, XCLAIM or XAUTOCLAIM.
func Delivers(cmd engine.Command) bool {
	kind := cmd.Kind()
	return kind == engine.CmdStreamReadGroup || kind == engine.CmdStreamClaim || kind == engine.CmdStreamAutoClaim
}

func (p poll) uses(key []byte) bool {
	is := func(name string) bool { return string(key) == argv.PlainKey(name) }
	switch cmd := p.cmd.(type) {
	case *engine.StreamClaim:
		return is(cmd.Key)
	case *engine.StreamAutoClaim:
		return is(cmd.Key)
	}
	return slices.ContainsFunc(p.cmd.(*engine.StreamReadGroup).Streams, func(s engine.StreamPosition) bool { return is(s.Key) })
}

// Begin adds a delivery that is about to be submitted. paged says that it may need further steps.
func (p *Polls) Begin(cmd engine.Command, paged bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.inFlight = append(p.inFlight, poll{cmd, paged})
	p.count.Add(1)
}

// End removes a delivery that is complete. cut says that it took several steps.
func (p *Polls) End(cmd engine.Command, cut bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.IndexFunc(p.inFlight, func(x poll) bool { return x.cmd == cmd })
	p.fit, p.cut = p.fit || !cut && p.inFlight[i].paged, p.cut || cut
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
	return slices.ContainsFunc(p.inFlight, func(x poll) bool {
		switch {
		case !slices.ContainsFunc(keys, x.uses):
			return false
		case x.paged:
			return !p.fit || p.cut || !mayPass(x.cmd.(*engine.StreamReadGroup), spec, args)
		}
		return e.Has(pipeline.RemovesEntries)
	})
}

// mayPass reports whether a command is what other consumers and producers send at any time, and
// neither removes an entry that the read has yet to deliver nor adds one.
func mayPass(read *engine.StreamReadGroup, spec *command.Spec, args [][]byte) bool {
	if read.Count == 0 && read.Total == 0 {
		return false
	}
	switch spec.Name {
	case "xadd":
		add, _ := parseTrim(args, true)
		return add.trim.By == engine.TrimNone && len(read.Streams) == 1 // finishReadGroup knows where that stream ended
	case "xack":
		return !read.NoAck && !read.Claim && !slices.ContainsFunc(read.Streams, func(s engine.StreamPosition) bool { return !s.New })
	case "xreadgroup":
		other, _ := parseRead(args, spec.Name, ">")
		return string(other.group) != read.Group || string(other.consumer) != read.Consumer
	}
	return false
}
