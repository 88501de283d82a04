// Package deadletter publishes a notice of each new dead letter to its group's deadLetterTopic.
//
// The engine flags a new dead letter as unannounced. The leader reads the flagged ones from its own state, publishes
// their notices with idempotency keys, and then clears the flags with proto.Announced. Key and command both name one
// parking of one message, so any step can be repeated, on any node, and the relay stores nothing itself.
package deadletter

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
)

// Backend is a node. ProposeAll reaches the topics of all cells, and the other methods its own cell.
type Backend interface {
	Leading() (term uint64, ok bool)
	StaleQuery(q proto.Query) (proto.Answer, error)
	Load(ds []proto.Delivery) error
	Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error)
	ProposeAll(ctx context.Context, p raft.Proposal) (raft.Reply, error)
	Secret() []byte
}

const (
	// pollInterval is the pause between two searches for groups with work. A search reads only memory.
	pollInterval = 200 * time.Millisecond
	// concurrency is how many groups are served at once. Each holds one page of messages.
	concurrency = 8
	// pageMax is the number of groups or dead letters in a query.
	pageMax = 500
	// turnMax is the number of dead letters after which a group lets the others go first.
	turnMax = 20 * pageMax
	// retryInterval is the pause after a group's failure, and warnInterval that between its warnings.
	retryInterval, warnInterval = 2 * time.Second, time.Minute
	commandTimeout              = 5 * time.Second
)

// A Relay publishes the notices of one cell.
type Relay struct {
	backend       Backend
	subscriptions Subscriptions
	log           hclog.Logger
	sent          prometheus.Counter
	waiting       prometheus.Gauge

	mu sync.Mutex
	// turns has the groups that are being served or have just failed, by incarnation.
	turns map[uint64]turn
}

type turn struct {
	running            bool
	failedAt, warnedAt time.Time
}

// New returns a Relay, which publishes nothing until Run is called.
func New(b Backend, subscriptions Subscriptions, log hclog.Logger, metrics prometheus.Registerer) *Relay {
	r := &Relay{backend: b, subscriptions: subscriptions, log: log, turns: map[uint64]turn{},
		sent: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "tercet_dead_letter_notices_total",
			Help: "Notices of dead letters that this node has published.",
		}),
		waiting: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "tercet_dead_letter_notices_waiting",
			Help: "Dead letters whose notice is not published yet. It is 0 on followers.",
		}),
	}
	metrics.MustRegister(r.sent, r.waiting)
	return r
}

// Run publishes notices whenever the node is the leader, until ctx ends.
func (r *Relay) Run(ctx context.Context) {
	var running errgroup.Group
	running.SetLimit(concurrency)
	for syncutil.Sleep(ctx, pollInterval) {
		waiting := 0
		if _, leads := r.backend.Leading(); leads {
			for g := range r.groups {
				waiting += g.Parked
				if r.begin(g) {
					running.Go(func() error { r.end(ctx, g, r.serve(ctx, g)); return nil })
				}
			}
		}
		r.waiting.Set(float64(waiting))
		r.forgetOldFailures()
	}
	_ = running.Wait() // the functions return no errors
}

// Due implements server.Extension.Due, so that the virtual clock does not run ahead of the notices.
func (r *Relay) Due(ctx context.Context) (time.Duration, bool) {
	for g := range r.groups {
		_ = r.serve(ctx, g) // Run retries and reports a failure
	}
	return 0, false
}

// groups yields the groups that may have unannounced dead letters.
func (r *Relay) groups(yield func(*proto.GroupInfo) bool) {
	for q, more := (query.AnnouncingGroups{Max: pageMax}), true; more; {
		a, _ := query.With(r.backend.StaleQuery, q) // it fails only while the node starts or stops
		for i := range a.Groups {
			if !yield(&a.Groups[i]) {
				return
			}
		}
		q.From, more = a.Next, a.Next != 0
	}
}

// begin starts a group's turn, unless one is running or the last has just failed.
func (r *Relay) begin(g *proto.GroupInfo) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.turns[g.Incarnation]
	if t.running || time.Since(t.failedAt) < retryInterval {
		return false
	}
	t.running = true
	r.turns[g.Incarnation] = t
	return true
}

func (r *Relay) end(ctx context.Context, g *proto.GroupInfo, err error) {
	_, leads := r.backend.Leading()
	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.turns[g.Incarnation]
	t.running = false
	if err != nil {
		t.failedAt = time.Now()
		if leads && ctx.Err() == nil && time.Since(t.warnedAt) >= warnInterval {
			t.warnedAt = t.failedAt
			r.log.Warn("cannot publish notices of dead letters, and will retry", "topic", hclog.Quote(g.Topic),
				"group", hclog.Quote(g.Name), "deadLetterTopic", settings.DeadLetterTopic(&g.Settings), "error", err)
		}
	}
	r.turns[g.Incarnation] = t
}

func (r *Relay) forgetOldFailures() {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.turns, func(_ uint64, t turn) bool { return !t.running && time.Since(t.failedAt) > warnInterval })
}
