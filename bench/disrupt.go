package bench

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/wire"
)

// Disruption is a single fault that is injected under load.
type Disruption string

// The faults that Disrupt can inject.
const (
	// KillLeader and KillFollower end a server with SIGKILL.
	KillLeader   Disruption = "leader"
	KillFollower Disruption = "follower"
	// KillAll ends all servers with SIGKILL at once.
	KillAll Disruption = "all"
	// TermLeader asks the leader to stop with SIGTERM.
	TermLeader Disruption = "term-leader"
	// PauseLeader stops the leader with SIGSTOP for ten seconds, or until the load ends if that is sooner.
	PauseLeader Disruption = "pause-leader"
	// SlowFollower and SlowLeader delay each sync of a server's log, from two seconds after the load's start until its end.
	SlowFollower Disruption = "slow-follower"
	SlowLeader   Disruption = "slow-leader"
)

var disruptionFaults = map[Disruption]FaultKind{
	KillLeader: FaultKill, KillFollower: FaultKill, KillAll: FaultKill, TermLeader: faultTerminate, PauseLeader: FaultPause,
	SlowFollower: FaultSlowFollower, SlowLeader: FaultSlowLeader,
}

// ParseDisruption checks a disruption's name.
func ParseDisruption(s string) (Disruption, error) {
	if d := Disruption(s); disruptionFaults[d] != "" {
		return d, nil
	}
	return "", fmt.Errorf("%q: want %s, %s, %s, %s, %s, %s or %s",
		s, KillLeader, KillFollower, KillAll, TermLeader, PauseLeader, SlowFollower, SlowLeader)
}

// pauseTime is how long the PauseLeader fault keeps the leader's process stopped.
const pauseTime = 10 * time.Second

// disruptedTimeout is the request timeout in runs with faults. When a request to a paused node times out, the client switches to
// another node.
const disruptedTimeout = 5 * time.Second

// DisruptReport is the result of Disrupt: how one injected fault affected the clients.
type DisruptReport struct {
	Command    string     `json:"command,omitempty"`
	Version    string     `json:"version,omitempty"`
	At         time.Time  `json:"at"`
	Machine    Machine    `json:"machine"`
	Disruption Disruption `json:"disruption"`
	// Victim is the disrupted node. Leader and NewLeader are the leaders before and after.
	Victim    string   `json:"victim"`
	Leader    string   `json:"leader"`
	NewLeader string   `json:"newLeader"`
	Workload  Workload `json:"workload"`
	// Gap is the longest time after the fault in which no undisrupted server acknowledged a publish. GapBefore is the same figure
	// before the fault.
	Gap       time.Duration `json:"gap"`
	GapBefore time.Duration `json:"gapBefore"`
	// Longest is the highest latency of a publish through a server that was not disrupted.
	Longest time.Duration `json:"longest"`
	// Timeline counts the responses in each TimelineEvery interval since the start of the load.
	Timeline []TimelineStep `json:"timeline"`
	// DisruptedAt is the time from the start of the load until the fault.
	DisruptedAt time.Duration `json:"disruptedAt"`
	// Delay and Recovered are those of a slow disk, as in FaultDone.
	Delay     time.Duration `json:"delay,omitempty"`
	Recovered time.Duration `json:"recovered,omitempty"`
	// Failed counts failed requests by error code, separately for the undisrupted servers and the disrupted one.
	Failed       map[string]int64 `json:"failed"`
	FailedVictim map[string]int64 `json:"failedVictim"`
	// Balance compares the publishes that were acknowledged during the run with the messages that consumers received after it.
	Balance Balance `json:"balance"`
	// OverValkey is how many of the acknowledged messages went through the Valkey port.
	OverValkey int64 `json:"overValkey,omitempty"`
	// InSyncAgain is the time from the end of the load until all zones were in sync, or negative if they never were. After a
	// slow disk it is 0: the zone returns only half a minute later, and the run does not wait for that.
	InSyncAgain time.Duration `json:"inSyncAgain"`
	// StateHashes holds each replica's state hash at one applied index. Equal is set if they agree.
	StateHashes map[string]string `json:"stateHashes"`
	Equal       bool              `json:"equal"`
}

// TimelineEvery is the length of each interval in DisruptReport.Timeline.
const TimelineEvery = 100 * time.Millisecond

// TimelineStep counts the publish responses of all nodes, including the disrupted one, in one interval of a timeline.
type TimelineStep struct {
	Acknowledged int64 `json:"acknowledged"`
	Failed       int64 `json:"failed,omitempty"`
	// Longest is the highest latency of a publish that was acknowledged in this interval.
	Longest time.Duration `json:"longest"`
}

// Disrupt publishes uniquely numbered messages to all nodes, injects the fault d after a third of the duration, and then checks that
// every acknowledged message can be received. The caller must restart nodes that exit.
func Disrupt(ctx context.Context, s *Subject, w Workload, d Disruption) (*DisruptReport, error) {
	load, err := newFaultLoad(s, w)
	if err != nil {
		return nil, err
	}
	w = load.Workload
	cluster, err := s.waitLeader(ctx)
	if err != nil {
		return nil, err
	}
	r := &DisruptReport{
		At: time.Now(), Machine: s.Machine(), Disruption: d, Leader: cluster.Leader, Victim: cluster.Leader, Workload: w,
	}
	if d == KillFollower || d == SlowFollower {
		r.Victim = s.follower(cluster.Leader, 0)
	}
	fault := d.fault(s, r.Victim, w.Duration)
	victim := slices.IndexFunc(s.Nodes, func(n SubjectNode) bool { return n.ID == r.Victim })
	if victim < 0 {
		return nil, fmt.Errorf("the leader %s is not among the given servers", r.Victim)
	}
	if d == KillAll {
		r.Victim, victim = "all nodes", -1 // every publisher counts for the gap
	}

	watch := newGapWatch(len(s.Nodes), victim)
	hooks := Hooks{Published: func(i int, _ Ack, err error) { watch.published(i, time.Now(), err) }}
	if _, err := load.run(ctx, hooks, func(ctx context.Context) error { return disrupt(ctx, s, d, fault, watch) }); err != nil {
		return nil, err
	}
	ended := time.Now()
	watch.fill(r, ended)

	if fault.Kind.isSlow() {
		var counts []int64
		for _, step := range r.Timeline {
			counts = append(counts, step.Acknowledged)
		}
		r.Delay, r.Recovered = fault.Delay, recoveryTime(counts, r.DisruptedAt, fault.For, w.Rate)
	} else if _, err := s.waitInSync(ctx); err != nil {
		r.InSyncAgain = -1
	} else {
		r.InSyncAgain = time.Since(ended)
	}
	after, err := s.waitLeader(ctx)
	if err != nil {
		return r, err
	}
	r.NewLeader = after.Leader
	if err := load.readBack(ctx, s, "account", load.ledger); err != nil {
		return r, err
	}
	r.Balance, r.OverValkey = load.ledger.Balance(), load.overValkey.Load()
	r.StateHashes, r.Equal = s.stateHashes(ctx)
	return r, nil
}

// fault plans the disruption of a node during a load.
func (d Disruption) fault(s *Subject, victim string, load time.Duration) FaultDone {
	f := FaultDone{At: load / 3, Kind: disruptionFaults[d], Victims: []string{victim}}
	f.For = min(pauseTime, load-f.At)
	if f.Kind.isSlow() {
		f.At, f.Delay = min(f.At, baselineTime), s.slowDelay()
		f.For = load - f.At
	}
	return f
}

func disrupt(ctx context.Context, s *Subject, d Disruption, f FaultDone, watch *gapWatch) error {
	syncutil.Sleep(ctx, f.At)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	pids := s.Pids()
	if d == KillAll {
		f.Victims = slices.Collect(maps.Keys(pids))
	} else if pids[f.Victims[0]] == 0 {
		return fmt.Errorf("node %s is not running", f.Victims[0])
	}
	watch.disrupt(time.Now())
	return inject(ctx, s, f, pids, nil)
}

// gapWatch finds the longest time in which no publish was acknowledged. It ignores publishers that first connect to the disrupted
// node, because their outage depends on their own request timeout.
type gapWatch struct {
	mu     sync.Mutex
	nodes  int
	victim int

	began     time.Time // when the load started
	timeline  []TimelineStep
	last      time.Time // time of the latest acknowledgement by an undisrupted node
	disrupted time.Time
	gap       [2]time.Duration // the longest time without an acknowledgement, before and after the fault
	longest   time.Duration
	sent      map[int]time.Time // when each publisher sent its current request
	failed    [2]map[string]int64
}

func newGapWatch(nodes, victim int) *gapWatch {
	return &gapWatch{
		began: time.Now(), nodes: nodes, victim: victim, sent: map[int]time.Time{}, failed: [2]map[string]int64{{}, {}},
	}
}

func (g *gapWatch) disrupt(at time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.disrupted = at
}

func (g *gapWatch) published(i int, at time.Time, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	side := 0
	if i%g.nodes == g.victim {
		side = 1
	}
	if err != nil {
		g.failed[side][codeName(err)]++
	}
	g.step(i, at, err)
	if side == 0 && !g.disrupted.IsZero() {
		if sent := g.sent[i]; !sent.IsZero() {
			g.longest = max(g.longest, at.Sub(sent))
		}
	}
	g.sent[i] = at
	if err != nil || side == 1 {
		return
	}
	g.close(at)
}

// timelineMax limits a timeline to one hour of intervals.
const timelineMax = int(time.Hour / TimelineEvery)

// step counts a response to publisher i in the timeline interval that contains the time at.
func (g *gapWatch) step(i int, at time.Time, err error) {
	n := int(at.Sub(g.began) / TimelineEvery)
	if n < 0 || n >= timelineMax {
		return
	}
	for len(g.timeline) <= n {
		g.timeline = append(g.timeline, TimelineStep{})
	}
	step := &g.timeline[n]
	if err != nil {
		step.Failed++
		return
	}
	step.Acknowledged++
	if sent := g.sent[i]; !sent.IsZero() {
		step.Longest = max(step.Longest, at.Sub(sent))
	}
}

// close ends the current gap between acknowledgements at the given time, and updates the longest gap.
func (g *gapWatch) close(at time.Time) {
	if !g.last.IsZero() && at.After(g.last) {
		after := 0
		if !g.disrupted.IsZero() && at.After(g.disrupted) {
			after = 1
		}
		g.gap[after] = max(g.gap[after], at.Sub(g.last))
	}
	if at.After(g.last) {
		g.last = at
	}
}

// fill copies the measurements into the report r. The time from the last acknowledgement until end also counts as a gap.
func (g *gapWatch) fill(r *DisruptReport, end time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.close(end)
	r.GapBefore, r.Gap, r.Longest = g.gap[0], g.gap[1], g.longest
	r.Failed, r.FailedVictim = g.failed[0], g.failed[1]
	r.Timeline, r.DisruptedAt = g.timeline, g.disrupted.Sub(g.began)
}

// stateHashes polls all nodes until they report the same applied index, and returns their state hashes.
func (s *Subject) stateHashes(ctx context.Context) (hashes map[string]string, equal bool) {
	for range 1000 {
		hashes = map[string]string{}
		indexes, values := map[uint64]bool{}, map[string]bool{}
		for _, n := range s.Nodes {
			var doc wire.Node
			if err := s.getJSON(ctx, n.HTTP, "/v1/node", &doc); err == nil {
				hashes[n.ID] = fmt.Sprintf("%s at %d", doc.StateHash, doc.AppliedIndex)
				indexes[doc.AppliedIndex], values[doc.StateHash] = true, true
			}
		}
		if len(hashes) == len(s.Nodes) && len(indexes) == 1 {
			return hashes, len(values) == 1
		}
		syncutil.Sleep(ctx, 100*time.Millisecond)
	}
	return hashes, false
}

// Text writes the report as text.
func (r *DisruptReport) Text(w io.Writer) error {
	b := newTable(r.Command)
	row := b.row
	b.setup(r.Machine, r.At, r.Workload, r.OverValkey)
	row("done", "%s, to %s; leader before %s, after %s", r.Disruption, r.Victim, r.Leader, r.NewLeader)
	row("gap", "%d ms without an acknowledgement by the other servers (before it %d ms)", r.Gap.Milliseconds(),
		r.GapBefore.Milliseconds())
	row("longest", "%d ms for one publish through them", r.Longest.Milliseconds())
	none := func(failed map[string]int64) string { return cmp.Or(failuresText(failed), "none") }
	row("failed", "through the other servers: %s; through the victim: %s", none(r.Failed), none(r.FailedVictim))
	switch {
	case r.Delay > 0:
		row("slow disk", "syncs took %s more; %s", r.Delay, recoveryText(r.Recovered))
	case r.InSyncAgain >= 0:
		row("in sync", "all zones, %s after the load ended", r.InSyncAgain.Round(time.Millisecond))
	default:
		row("in sync", "not all zones, "+inSyncTimeout.String()+" after the load ended")
	}
	b.balance("account", r.Balance)
	b.replicas(r.StateHashes, r.Equal)
	_, err := io.WriteString(w, b.String())
	return err
}
