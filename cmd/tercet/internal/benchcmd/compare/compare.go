// Package compare measures running servers, and compares two of them. The same clients run each workload on both in
// alternating rounds, so that a change in the machine's or the network's speed hits both alike.
package compare

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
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
	HTTP, Valkey, Beside target.Port
	// Prefix is from target.NewPrefix.
	Prefix string
	// Size is that of a message, and Clients the number of connections of the busiest workloads.
	Size, Clients int
	// Bytes is the most that a server stores at a time. A turn ends when it has written them.
	Bytes int64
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
	add := func(port target.Port, via bench.Via, publish, consume string) {
		if port == nil {
			return
		}
		all = append(all,
			workload{name: publish + ", 1 client", via: via, clients: 1, batch: 1},
			workload{name: fmt.Sprintf("%s, %d clients", publish, p.Clients), via: via, clients: p.Clients, batch: 1},
			workload{name: fmt.Sprintf("%s, %d clients, batches of %d", publish, batchers, batch), via: via, clients: batchers, batch: batch},
			workload{name: fmt.Sprintf("%s, %d clients, batches of %d", consume, batchers, batch), via: via, clients: batchers, batch: batch, drains: true})
	}
	add(p.HTTP, bench.ViaHTTP, "HTTP publish", "HTTP receive and acknowledge")
	add(p.Valkey, bench.ViaRESP, "XADD", "XREADGROUP and XACK")
	if p.Valkey != nil {
		all = append(all,
			workload{name: fmt.Sprintf("LPUSH, %d clients", p.Clients), via: bench.ViaRESP, clients: p.Clients, batch: 1, list: bench.ListPush},
			workload{name: fmt.Sprintf("half LPUSH, half BRPOP, %d clients", p.Clients), via: bench.ViaRESP, clients: p.Clients, batch: 1, list: bench.ListWorkers})
	}
	return all
}

// messages returns the limit of one turn.
func (p *Plan) messages() int64 { return p.Bytes / int64(p.Size+target.EntryOverhead) }

// Statement says what the run will do to the servers.
func (p *Plan) Statement() string {
	turns := len(p.workloads()) * Rounds
	return fmt.Sprintf("The load is up to %d clients at full speed, with messages of %s, in %d turns of at most %s.\n"+
		"A turn writes at most %s, under names that begin with %s, and then deletes it: up to %s in all.",
		max(p.Clients, 4), bench.FormatBytes(int64(p.Size)), turns, p.Turn,
		bench.FormatBytes(p.Bytes), p.Prefix, bench.FormatBytes(p.Bytes*int64(turns)))
}

// A side is a port with the names that the run has used there.
type side struct {
	target.Port
	names *target.Names
}

// Run checks the servers, measures them, and removes what it has written. A report can come with an error of that removal.
func (p *Plan) Run(ctx context.Context) (r *Report, err error) {
	r = &Report{At: time.Now(), Machine: bench.ThisMachine(""), Size: p.Size, Turn: p.Turn}
	sides := map[bench.Via][]side{}
	for _, port := range []target.Port{p.HTTP, p.Valkey, p.Beside} {
		if port == nil {
			continue
		}
		s := side{port, target.NewNames(port, fmt.Sprint(p.Prefix, "-", len(r.Servers)))}
		if err := s.names.Check(ctx, p.Bytes); err != nil {
			return nil, &RefusedError{err}
		}
		_, via := s.Subject()
		sides[via] = append(sides[via], s)
		r.Servers = append(r.Servers, Server{Description: s.Describe(), Beside: port == p.Beside})
	}
	defer func() {
		for _, s := range slices.Concat(sides[bench.ViaHTTP], sides[bench.ViaRESP]) {
			err = errors.Join(err, s.names.RemoveAll(ctx))
		}
	}()
	workloads := p.workloads()
	for step, w := range workloads {
		p.Announce(step+1, len(workloads), w.name)
		r.OtherWork = max(r.OtherWork, otherWork(ctx))
		row, err := p.measure(ctx, w, sides[w.via])
		if err != nil {
			return nil, fmt.Errorf("%s: %w", w.name, err)
		}
		r.Rows = append(r.Rows, row)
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

func (p *Plan) measure(ctx context.Context, w workload, sides []side) (Row, error) {
	results := make([]tally, len(sides))
	for round := range Rounds {
		for turn := range sides {
			i := (round + turn) % len(sides) // neither side always goes first
			name := sides[i].names.Next()
			result, err := p.turn(ctx, w, sides[i].Port, name)
			if err == nil {
				err = sides[i].Remove(ctx, name)
			}
			if err != nil {
				return Row{}, err
			}
			results[i].add(result, w.drains)
		}
	}
	return newRow(w.name, results), nil
}

// drainTimeout bounds the consumption of one turn's backlog, in turns. A server that refuses would never reach its end.
const drainTimeout = 60

func (p *Plan) turn(ctx context.Context, w workload, port target.Port, name string) (*bench.Result, error) {
	load := bench.Workload{
		Topic: name, Publishers: w.clients, Batch: w.batch, Size: p.Size, Duration: p.Turn, Limit: p.messages(), Retention: time.Hour,
	}
	result, err := run(ctx, port, load, w.list)
	if err != nil || !w.drains {
		return result, err
	}
	load.Publishers, load.Consumers, load.Messages = 0, w.clients, result.Messages
	load.Group, load.ReceiveMax, load.Sequential = "bench", w.batch, true
	ctx, cancel := context.WithTimeout(ctx, time.Minute+drainTimeout*p.Turn)
	defer cancel()
	return run(ctx, port, load, "")
}

// run runs one load, and fails if none of its requests has succeeded.
func run(ctx context.Context, port target.Port, w bench.Workload, list bench.ListMode) (*bench.Result, error) {
	s, via := port.Subject()
	var addrs []string
	for _, n := range s.Nodes {
		addrs = append(addrs, n.HTTP+n.RESP)
	}
	var driver interface {
		bench.Driver
		Prepare() error
	}
	switch valkey := (bench.RESPDriver{Addrs: addrs, Workload: w, Login: s.Login}); {
	case via == bench.ViaHTTP:
		driver = &bench.HTTPDriver{Addrs: addrs, Workload: w, Token: s.Token, TLS: s.TLS}
	case list != "":
		driver = &bench.ListDriver{RESPDriver: valkey, Mode: list}
	default:
		driver = &valkey
	}
	if err := driver.Prepare(); err != nil {
		return nil, err
	}
	var failure atomic.Pointer[error]
	result, err := bench.Run(ctx, w, driver, bench.Hooks{Published: func(_ int, _ bench.Ack, err error) {
		if err != nil {
			failure.Store(new(err))
		}
	}})
	switch {
	case err != nil || result.Messages+result.Acknowledged > 0:
		return result, err
	case failure.Load() != nil:
		return nil, fmt.Errorf("every request to %s failed: %s", addrs[0], target.Cause(*failure.Load()))
	}
	return nil, fmt.Errorf("%s completed no request in %s; choose a longer --duration", addrs[0], w.Duration)
}
