package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/internal/syncutil"
)

// FaultKind is a kind of fault that Durability injects repeatedly.
type FaultKind string

// The kinds of fault that a durability run can inject.
const (
	// FaultKill ends processes with SIGKILL.
	FaultKill FaultKind = "kill"
	// FaultPause stops processes with SIGSTOP for a while.
	FaultPause FaultKind = "pause"
	// FaultPower simulates power loss: it kills nodes and discards their unsynced writes.
	FaultPower FaultKind = "power"
)

// ParseFaults checks names of faults.
func ParseFaults(names []string) ([]FaultKind, error) {
	var kinds []FaultKind
	for _, name := range names {
		switch k := FaultKind(name); k {
		case FaultKill, FaultPause, FaultPower:
			kinds = append(kinds, k)
		default:
			return nil, fmt.Errorf("%q: want %s, %s or %s", name, FaultKill, FaultPause, FaultPower)
		}
	}
	if len(kinds) == 0 {
		return nil, errors.New("no faults")
	}
	return kinds, nil
}

// DurabilityPlan configures Durability.
type DurabilityPlan struct {
	// Workload is published to all nodes, with a unique number in each message. Faults are injected for its Duration.
	Workload Workload
	// Faults lists the kinds of fault to choose from at random. Every is the time between two faults. Seed seeds the choice of kinds
	// and nodes.
	Faults []FaultKind
	Every  time.Duration
	Seed   uint64
	// Volumes maps each node ID to the file system that holds its data. Only simulated power loss needs them.
	Volumes map[string]*Volume
	// Alone permanently stops the cluster, then runs a single-node cluster on the given node's data until the returned stop is called.
	Alone func(ctx context.Context, node string) (s *Subject, stop func(), err error)
	// Progress is called about once a second while the load runs, Notice for each event.
	Progress func(published, acknowledged int64)
	Notice   func(line string)
}

// FaultDone records one injected fault.
type FaultDone struct {
	// At is the time from the start of the load until the fault.
	At      time.Duration `json:"at"`
	Kind    FaultKind     `json:"kind"`
	Victims []string      `json:"victims"`
	// For is how long the processes were stopped, for a pause fault.
	For time.Duration `json:"for,omitempty"`
}

// DurabilityReport is the result of Durability.
type DurabilityReport struct {
	Command  string      `json:"command,omitempty"`
	Version  string      `json:"version,omitempty"`
	At       time.Time   `json:"at"`
	Machine  Machine     `json:"machine"`
	Workload Workload    `json:"workload"`
	Seed     uint64      `json:"seed"`
	Faults   []FaultDone `json:"faults"`
	// Failed counts the failed requests by error code, whether they were refused or had an unknown outcome.
	Failed map[string]int64 `json:"failed"`
	// Longest is the longest time without an acknowledgement. Unavailable is the sum of all such gaps of at least 250 ms, and Gaps
	// is their number.
	Longest     time.Duration `json:"longest"`
	Unavailable time.Duration `json:"unavailable"`
	Gaps        int           `json:"gaps"`
	// Balance compares the acknowledged messages with those received from the recovered cluster.
	Balance Balance `json:"balance"`
	// OverValkey is how many of the acknowledged messages went through the Valkey port.
	OverValkey int64 `json:"overValkey,omitempty"`
	// Zones compares the acknowledged messages with those found in each zone's data, started as a single node.
	Zones []ZoneBalance `json:"zones"`
	// StateHashes holds each replica's state hash at one applied index. Equal is set if they agree.
	StateHashes map[string]string `json:"stateHashes"`
	Equal       bool              `json:"equal"`
}

// ZoneBalance compares the acknowledged messages with those received from one zone's data, started as a single node.
type ZoneBalance struct {
	Node string `json:"node"`
	Balance
}

// Lost returns the highest number of acknowledged messages missing from the cluster or from any single zone's data.
func (r *DurabilityReport) Lost() int64 {
	lost := r.Balance.Lost
	for _, z := range r.Zones {
		lost = max(lost, z.Lost)
	}
	return lost
}

// unavailableFrom is the shortest time without acknowledgements that counts as a gap.
const unavailableFrom = 250 * time.Millisecond

// The range of durations for which a pause fault stops a process: from too short to cause a leader election to long enough for one.
const (
	pauseMin = 500 * time.Millisecond
	pauseMax = 6 * time.Second
)

// Durability publishes during faults, and then checks that every acknowledged message is in the recovered cluster and in each
// zone alone. The caller must restart nodes that exit, after their volumes are remounted.
func Durability(ctx context.Context, s *Subject, p DurabilityPlan) (*DurabilityReport, error) {
	load, err := newFaultLoad(s, p.Workload)
	if err != nil {
		return nil, err
	}
	w, ledger, watch := load.Workload, load.ledger, &silence{from: unavailableFrom}
	r := &DurabilityReport{At: time.Now(), Machine: ThisMachine(s.Dir), Workload: w, Seed: p.Seed}
	loading, stop := context.WithCancel(ctx)
	defer stop()
	result, err := load.run(ctx, Hooks{
		Progress: p.Progress,
		End:      stop,
		Published: func(_ int, _ Ack, err error) {
			if err == nil {
				watch.acknowledged(time.Now())
			}
		},
	}, func(context.Context) error { return p.injectAll(loading, s, time.Now(), r) })
	if err != nil {
		return nil, err
	}
	r.Failed = result.Failed
	r.Longest, r.Unavailable, r.Gaps = watch.longest, watch.sum, watch.gaps
	p.notice("the load has ended; waiting for the cluster to recover")
	if _, err := s.waitInSync(ctx); err != nil {
		return r, err
	}
	if err := load.readBack(ctx, s, "account", ledger); err != nil {
		return r, err
	}
	r.Balance, r.OverValkey = ledger.Balance(), load.overValkey.Load()
	r.StateHashes, r.Equal = s.stateHashes(ctx)
	for _, n := range s.Nodes {
		p.notice("checking the zone of %s alone", n.ID)
		b, err := p.alone(ctx, n.ID, load)
		if err != nil {
			return r, fmt.Errorf("the zone of %s: %w", n.ID, err)
		}
		r.Zones = append(r.Zones, ZoneBalance{n.ID, b})
	}
	return r, nil
}

func (p *DurabilityPlan) notice(format string, args ...any) {
	if p.Notice != nil {
		p.Notice(fmt.Sprintf(format, args...))
	}
}

// alone starts one zone by itself and compares its messages with the acknowledged ones.
func (p *DurabilityPlan) alone(ctx context.Context, node string, load *faultLoad) (Balance, error) {
	s, stop, err := p.Alone(ctx, node)
	if err != nil {
		return Balance{}, err
	}
	defer stop()
	own := load.ledger.onlyAcknowledged()
	if err := load.readBack(ctx, s, "alone-"+node, own); err != nil {
		return Balance{}, err
	}
	return own.Balance(), nil
}

// injectAll injects random faults until ctx ends.
func (p *DurabilityPlan) injectAll(ctx context.Context, s *Subject, began time.Time, r *DurabilityReport) error {
	choose := rand.New(rand.NewPCG(p.Seed, 0))
	for {
		syncutil.Sleep(ctx, p.Every)
		if ctx.Err() != nil {
			return nil
		}
		f := FaultDone{Kind: p.Faults[choose.IntN(len(p.Faults))], Victims: victims(choose, s)}
		if f.Kind == FaultPause {
			f.For = pauseMin + time.Duration(choose.Int64N(int64(pauseMax-pauseMin)))
		}
		f.At = time.Since(began)
		pids := s.Pids()
		// Skip nodes that are still restarting after the previous fault.
		f.Victims = slices.DeleteFunc(f.Victims, func(id string) bool { return pids[id] == 0 })
		if len(f.Victims) == 0 {
			continue
		}
		p.notice("%s: %s of %s", f.At.Round(100*time.Millisecond), f.Kind, strings.Join(f.Victims, ", "))
		if err := inject(ctx, f, pids, p.Volumes); err != nil {
			return fmt.Errorf("%s of %v: %w", f.Kind, f.Victims, err)
		}
		r.Faults = append(r.Faults, f)
	}
}

// victims picks the nodes that a fault hits: all nodes with probability 1/5, all but one with probability 1/5, and otherwise one. With
// all but one down, the remaining node must not acknowledge anything.
func victims(choose *rand.Rand, s *Subject) []string {
	var all []string
	for _, n := range s.Nodes {
		all = append(all, n.ID)
	}
	which, i := choose.IntN(5), choose.IntN(len(all))
	switch which {
	case 0:
		return all
	case 1:
		return slices.Delete(all, i, i+1)
	}
	return all[i : i+1]
}

// silence measures outages: the periods in which no publish was acknowledged.
type silence struct {
	from time.Duration

	mu      sync.Mutex
	last    time.Time
	longest time.Duration
	sum     time.Duration
	gaps    int
}

func (s *silence) acknowledged(at time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if gap := at.Sub(s.last); !s.last.IsZero() && gap > 0 {
		s.longest = max(s.longest, gap)
		if gap >= s.from {
			s.sum += gap
			s.gaps++
		}
	}
	if at.After(s.last) {
		s.last = at
	}
}

// FaultsText summarizes the faults by kind and number of victims.
func (r *DurabilityReport) FaultsText() string {
	counts := map[string]int{}
	for _, f := range r.Faults {
		counts[fmt.Sprintf("%s of %d", f.Kind, len(f.Victims))]++
	}
	var kinds []string
	for _, k := range slices.Sorted(maps.Keys(counts)) {
		kinds = append(kinds, fmt.Sprintf("%d × %s", counts[k], k))
	}
	return fmt.Sprintf("%d with seed %d: %s", len(r.Faults), r.Seed, strings.Join(kinds, ", "))
}

// GapsText summarizes the gaps between acknowledgements.
func (r *DurabilityReport) GapsText() string {
	return fmt.Sprintf("%d of %d ms and more without an acknowledgement, %.1f s together, the longest %d ms", r.Gaps,
		unavailableFrom.Milliseconds(), r.Unavailable.Seconds(), r.Longest.Milliseconds())
}

// Text writes the report as text.
func (r *DurabilityReport) Text(w io.Writer) error {
	b := newTable(r.Command)
	row := b.row
	b.setup(r.Machine, r.At, r.Workload, r.OverValkey)
	row("faults", "%s", r.FaultsText())
	row("gaps", "%s", r.GapsText())
	if len(r.Failed) > 0 {
		row("failed", "%s", failuresText(r.Failed))
	}
	b.balance("cluster", r.Balance)
	for _, z := range r.Zones {
		b.balance(z.Node+" alone", z.Balance)
	}
	b.replicas(r.StateHashes, r.Equal)
	_, err := io.WriteString(w, b.String())
	return err
}
