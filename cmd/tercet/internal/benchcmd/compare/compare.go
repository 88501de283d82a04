// Package compare measures running servers, and compares two of them. The same clients run each workload on both in
// alternating rounds, so that a change in the machine's or the network's speed hits both alike.
package compare

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/target"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
)

// Rounds is how often each side runs each workload.
const Rounds = 3

// A Plan says what to measure.
type Plan struct {
	// HTTP and Valkey are ports of the same servers, and one of them may be nil. Beside, if set, is compared with Valkey.
	HTTP           *target.HTTP
	Valkey, Beside *target.Valkey
	// Storage is that of a cluster that the benchmark has started, or nil.
	Storage *bench.Storage
	// Prefix is from target.NewPrefix.
	Prefix string
	// Size is that of a message, and Clients the number of connections of the busiest workloads.
	Size, Clients int
	// Bytes is the most that a server stores at a time. A turn ends when it has written them.
	Bytes int64
	// Limited says why they are fewer than usual, if they are.
	Limited string
	// Turn is the longest time of one side in one round.
	Turn time.Duration
	// Announce is told of each workload before it runs.
	Announce func(step, of int, name string)
}

// A workload is one row of the report.
type workload struct {
	name           string
	via            bench.Via
	clients, batch int
	list           bench.ListMode
	// drains is set if the clients consume a backlog, which an unmeasured load has published.
	drains bool
}

func (p *Plan) workloads() (all []workload) {
	// A batch is limited in bytes, and all clients' first batches must fit into the plan's.
	const batchers = 4
	batch := int(max(1, min(limits.BatchMessagesMax, limits.BatchBytesMax/int64(p.Size+128), p.messages()/batchers)))
	add := func(via bench.Via, publish, consume string) {
		all = append(all,
			workload{name: publish + ", 1 client", via: via, clients: 1, batch: 1},
			workload{name: fmt.Sprintf("%s, %d clients", publish, p.Clients), via: via, clients: p.Clients, batch: 1},
			workload{name: fmt.Sprintf("%s, %d clients, batches of %d", publish, batchers, batch), via: via, clients: batchers, batch: batch},
			workload{name: fmt.Sprintf("%s, %d clients, batches of %d", consume, batchers, batch), via: via, clients: batchers, batch: batch, drains: true})
	}
	if p.HTTP != nil {
		add(bench.ViaHTTP, "HTTP publish", "HTTP receive and acknowledge")
	}
	if p.Valkey != nil {
		add(bench.ViaRESP, "XADD", "XREADGROUP and XACK")
		all = append(all,
			workload{name: fmt.Sprintf("LPUSH, %d clients", p.Clients), via: bench.ViaRESP, clients: p.Clients, batch: 1, list: bench.ListPush},
			workload{name: fmt.Sprintf("half LPUSH, half BRPOP, %d clients", p.Clients), via: bench.ViaRESP, clients: p.Clients, batch: 1, list: bench.ListWorkers})
	}
	return all
}

// messages returns the limit of one turn.
func (p *Plan) messages() int64 { return p.Bytes / int64(p.Size+target.EntryOverhead) }

// waits reports whether a port runs a workload a second time, with WAIT. Consumers never wait: a lost acknowledgement only
// repeats a delivery.
func (w workload) waits(port target.Port) bool { return port.Describe().Replicas > 0 && !w.drains }

// ports returns those that are set, with Beside last.
func (p *Plan) ports() (all []target.Port) {
	if p.HTTP != nil {
		all = append(all, p.HTTP)
	}
	for _, port := range []*target.Valkey{p.Valkey, p.Beside} {
		if port != nil {
			all = append(all, port)
		}
	}
	return all
}

// Statement says what the run will do to a server, at most.
func (p *Plan) Statement() string {
	turns := 0
	for _, w := range p.workloads() {
		turns += Rounds
		if w.via == bench.ViaRESP && slices.ContainsFunc(p.ports(), w.waits) {
			turns += Rounds
		}
	}
	return strings.TrimSpace(fmt.Sprintf("The load is up to %d clients at full speed, with messages of %s, in %d turns of at most %s.\n"+
		"A turn writes at most %s, under names that begin with %s, and then deletes it: up to %s in all.\n%s",
		max(p.Clients, 4), bench.FormatBytes(int64(p.Size)), turns, p.Turn,
		bench.FormatBytes(p.Bytes), p.Prefix, bench.FormatBytes(p.Bytes*int64(turns)), p.Limited))
}

// Run checks the servers, measures them, and removes what it has written. A report can come with an error of that removal.
// The first eviction ends the run, and the report has the rows until then.
func (p *Plan) Run(ctx context.Context) (r *Report, err error) {
	r = &Report{At: time.Now(), Machine: bench.ThisMachine(""), Size: p.Size, Turn: p.Turn, Limited: p.Limited}
	r.Machine.Storage, r.Warnings = p.Storage, target.EvictionWarnings(p.Valkey, p.Beside)
	sides := map[bench.Via][]*side{}
	for _, port := range p.ports() {
		s := &side{Port: port, names: target.NewNames(port, fmt.Sprint(p.Prefix, "-", len(r.Servers)))}
		if err := s.names.Check(ctx, p.Bytes); err != nil {
			return nil, &RefusedError{err}
		}
		_, via := s.Subject()
		sides[via] = append(sides[via], s)
		r.Servers = append(r.Servers, Server{Description: s.Describe(), Beside: port == target.Port(p.Beside)})
	}
	defer func() {
		for _, s := range slices.Concat(sides[bench.ViaHTTP], sides[bench.ViaRESP]) {
			err = errors.Join(err, s.names.RemoveAll(ctx))
		}
	}()
	evictions := target.WatchEvictions(ctx, p.Valkey, p.Beside)
	measuring, cancel := evictions.Until(ctx)
	defer cancel()
	workloads := p.workloads()
	for step, w := range workloads {
		p.Announce(step+1, len(workloads), w.name)
		r.OtherWork = max(r.OtherWork, otherWork(measuring))
		rows := p.measure(measuring, w, sides[w.via])
		if measuring.Err() != nil {
			break
		}
		r.Rows = append(r.Rows, rows...)
	}
	r.Eviction = evictions.Stop()
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return r, nil
}

// A RefusedError says why the run did not begin.
type RefusedError struct{ error }

// Unwrap returns the cause.
func (e *RefusedError) Unwrap() error { return e.error }

// otherWork returns how many CPUs are busy while the benchmark is idle, or 0 if that is unknown. During a turn, the CPU time of
// a server on this machine could not be told from that.
func otherWork(ctx context.Context) float64 {
	syncutil.Sleep(ctx, 200*time.Millisecond) // a local server is still deleting the last turn's data
	meter, err := bench.StartMeter(nil)
	if err != nil {
		return 0
	}
	syncutil.Sleep(ctx, 200*time.Millisecond)
	used, _ := meter.Stop() // empty after an error
	return used.LostCores()
}

// measure returns a workload's row, and a second one if a side also runs it with WAIT.
func (p *Plan) measure(ctx context.Context, w workload, sides []*side) []Row {
	type variant struct {
		*side
		wait  int
		tally *tally
	}
	var variants []variant
	var without, with []*tally
	for i, s := range sides {
		without = append(without, new(tally))
		with = append(with, without[i])
		variants = append(variants, variant{s, 0, without[i]})
		if w.waits(s) {
			with[i] = new(tally)
			variants = append(variants, variant{s, s.Describe().Replicas, with[i]})
		}
	}
	for round := range Rounds {
		for turn := range variants {
			v := variants[(round+turn)%len(variants)] // none always goes first
			if v.tally.Failure != "" || ctx.Err() != nil {
				continue
			}
			if result, err := v.turn(ctx, p, w, v.wait); err != nil {
				v.tally.Failure = target.Printable(strings.ReplaceAll(err.Error(), "\n", "; "))
			} else {
				v.tally.add(result, w.drains)
			}
		}
	}
	if ctx.Err() != nil {
		return nil
	}
	rows := []Row{newRow(w.name, false, without...)}
	if len(variants) > len(sides) {
		rows = append(rows, newRow(w.name, true, with...))
	}
	return rows
}
