package push

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

// Backend is the node interface that the dispatcher uses. *raft.Node implements it.
type Backend interface {
	Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error)
	Query(ctx context.Context, q proto.Query) (proto.Answer, error)
	// StaleQuery reads this node's own state, without a quorum.
	StaleQuery(q proto.Query) (proto.Answer, error)
	// Load reads the payloads of deliveries that were received without payloads (raft.Proposal.Bare).
	Load(ds []proto.Delivery) error
	// Leading reports whether this node is the leader and ready to serve, and its term.
	Leading() (term uint64, ok bool)
	// Watch signals changes after they were applied.
	Watch(kind raft.WatchKind, name string) (<-chan struct{}, func())
	// OnAsk and AskLeader let other nodes send requests to the leader's dispatcher.
	OnAsk(subject string, answer func(question []byte) ([]byte, error))
	AskLeader(ctx context.Context, subject string, question []byte) ([]byte, error)
	Status() raft.Status
	Secret() []byte
	// WallTime is the cluster's date.
	WallTime() time.Time
}

var _ Backend = (*raft.Node)(nil)

// Options configure a Dispatcher.
type Options struct {
	Backend Backend
	// Cells is nil for a cluster that cannot be one of several cells.
	Cells Cells
	// Region is the ce-vqsregion of pushes (default iad1).
	Region string
	// Allow lists non-public networks that may be pushed to, also without TLS.
	Allow []netip.Prefix
	// Version is shown in the User-Agent.
	Version string
	// Logger receives the log; the default discards it.
	Logger hclog.Logger
	// Registerer receives the metrics; the default is none.
	Registerer prometheus.Registerer
	// BodyBytes limits the memory for message bodies of requests in progress (default 64 MiB).
	BodyBytes int64
	// Schedules, if set, lists the schedules, so that plans can say who gets their ticks.
	Schedules func(context.Context) ([]wire.PlanSchedule, error)
	// Rehearsal is set on a copy of production. A subscription for whose URL it returns false is paused, so it uses up no delivery.
	Rehearsal func(url string) bool
}

const (
	regionDefault    = "iad1"
	bodyBytesDefault = 64 << 20
	// bodyShare limits each subscription to 1/bodyShare of the memory budget for message bodies (Options.BodyBytes).
	bodyShare = 8
	// bodyFree is the size up to which a message body is not counted against the memory budget, because the request's own overhead is
	// larger.
	bodyFree = 4 << 10
	// loadsMax limits concurrent reads from the store.
	loadsMax = 32
	// workersMax limits the total number of workers, one per subscription and topic.
	workersMax = 20_000
)

// A Dispatcher pushes messages to the subscriptions' endpoints while its node is the leader. It has no durable state of its own:
// subscriptions are in the replicated state, and messages in flight are leased. Call Start to run it and Close to stop it.
type Dispatcher struct {
	backend Backend
	cells   Cells
	catalog catalogCache
	guard   *Guard
	log     hclog.Logger
	region  string
	agent   string
	metrics *metrics
	pool    pool
	loads   *semaphore.Weighted
	bodies  *semaphore.Weighted
	share   int64
	// starting admits the workers that configure their groups.
	starting *semaphore.Weighted
	// stuckAfter is how long a subscription may stay at its concurrency limit without starting a request before it gets a test push:
	// canaryGap, except in tests.
	stuckAfter time.Duration
	sealer     atomic.Pointer[proto.Sealer]
	retirer    retirer
	unrouted   unroutedWatch
	schedules  func(context.Context) ([]wire.PlanSchedule, error)
	rehearsal  func(url string) bool

	// life is canceled by Close, which aborts the requests in progress.
	life   context.Context
	end    context.CancelFunc
	stop   context.CancelFunc
	loop   sync.WaitGroup
	pushes sync.WaitGroup
	// underway counts the running pushes, for callers that must not block on a WaitGroup. idleCount counts how often underway has dropped
	// to zero.
	underway, idleCount atomic.Int64
	// draining is set once no new workers may start. It is guarded by mu.
	draining bool

	// planning serialises the passes that match the running workers to the stored subscriptions (reconcile). It is locked before mu.
	planning sync.Mutex

	mu sync.Mutex
	// term is the Raft term in which the subscriptions were started, or 0 while this node is not the leader.
	term    uint64
	runners map[string]*runner
	workers int
}

type runner struct {
	sub     *target
	ep      *endpoint
	http    *requester
	workers map[string]*topicWorker
	ctx     context.Context
	cancel  context.CancelFunc
	// claiming is write-locked while a test push (canary) picks a message and leases it with a receive by ID. Meanwhile other pushes cannot
	// open their leases to a receive by ID, so the test push cannot take one over by mistake. The lock also keeps the circuit breaker's
	// probe from using up the deployment's maxConcurrency.
	claiming sync.RWMutex
	// pausedBy says why this node pauses the subscription, if it does.
	pausedBy string
	// overLimit is set while some of the subscription's topics have no worker because the node is at workersMax.
	overLimit atomic.Bool
	// refusedSize is the size of a payload that got a 413 and was then received by ID, or 0. Payloads from that size are pushed by ID.
	refusedSize atomic.Int64
}

// New returns a Dispatcher, which pushes nothing until Start is called.
func New(o Options) (*Dispatcher, error) {
	if o.Backend == nil {
		return nil, errors.New("push: no backend")
	}
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
	if o.BodyBytes <= 0 {
		o.BodyBytes = bodyBytesDefault
	}
	if o.Cells == nil {
		o.Cells = singleCell{o.Backend}
	}
	d := &Dispatcher{
		backend: o.Backend, cells: o.Cells, log: o.Logger,
		region: cmp.Or(o.Region, regionDefault), agent: "tercet/" + o.Version, pool: pool{free: poolMax},
		loads: semaphore.NewWeighted(loadsMax), bodies: semaphore.NewWeighted(o.BodyBytes), share: o.BodyBytes / bodyShare,
		starting: semaphore.NewWeighted(startingMax),
		runners:  make(map[string]*runner), stuckAfter: canaryGap, schedules: o.Schedules, rehearsal: o.Rehearsal,
	}
	nodes := func() []raft.NodeStatus { return slices.Concat(d.backend.Status().Nodes, d.cells.OtherNodes()) }
	own := ownAddresses{nodes: nodes, lookup: net.DefaultResolver.LookupNetIP}
	d.guard = &Guard{Allow: o.Allow, Own: own.has}
	d.life, d.end = context.WithCancel(context.Background())
	var err error
	if d.metrics, err = newMetrics(o.Registerer, d); err != nil {
		return nil, fmt.Errorf("push: %w", err)
	}
	d.backend.OnAsk(stateSubject, d.answerStates)
	d.backend.OnAsk(abandonedSubject, d.answerAbandoned)
	d.backend.OnAsk(workSubject, d.answerWork)
	d.backend.OnAsk(configureSubject, d.answerConfigure)
	d.backend.OnAsk(reconcileSubject, d.answerReconcile)
	d.backend.OnAsk(inventorySubject, d.answerInventory)
	d.retirer.d, d.unrouted.d = d, d
	d.backend.OnAsk(retireSubject, d.retirer.answer)
	return d, nil
}

// Start starts the dispatcher, which pushes whenever the node is the leader.
func (d *Dispatcher) Start() {
	ctx, cancel := context.WithCancel(d.life)
	d.stop = cancel
	d.loop.Go(func() { d.run(ctx) })
	d.loop.Go(func() { d.deleteRetired(ctx) })
	d.loop.Go(func() { d.unrouted.run(ctx) })
}

// Drain stops receiving messages and waits for the requests in progress. When ctx ends it aborts them and leaves their leases to expire.
func (d *Dispatcher) Drain(ctx context.Context) {
	defer context.AfterFunc(ctx, d.end)()
	d.mu.Lock()
	d.draining = true
	d.mu.Unlock()
	if d.stop != nil {
		d.stop()
	}
	d.loop.Wait() // only workers and canaries start pushes, so none starts after this
	d.pushes.Wait()
}

// Close stops the dispatcher and aborts the requests in progress.
func (d *Dispatcher) Close() {
	d.end()
	d.Drain(d.life)
}

// reconcileMin is the minimum delay before subscriptions are matched to topics again after a topic is created, so that a burst of new
// topics is handled in a few passes.
const reconcileMin = 20 * time.Millisecond

// reconcileRestMax limits how long a changed subscription waits because the previous pass was slow.
const reconcileRestMax = time.Second

// run starts and stops push workers whenever the leadership, the subscriptions or the topics change.
func (d *Dispatcher) run(ctx context.Context) {
	leader, stopLeader := d.backend.Watch(raft.WatchLeader, "")
	defer stopLeader()
	documents, stopDocuments := d.backend.Watch(raft.WatchDocuments, Table)
	defer stopDocuments()
	topics, stopTopics := d.backend.Watch(raft.WatchTopics, "")
	defer stopTopics()
	defer d.stopRunners()
	for {
		var again <-chan time.Time
		var rested time.Time
		pause := reconcileMin
		if term, ok := d.backend.Leading(); ok {
			begun := time.Now()
			if err := d.reconcile(ctx, term); err != nil && ctx.Err() == nil {
				d.log.Warn("cannot reconcile the subscriptions", "error", err)
				again = time.After(250 * time.Millisecond)
			}
			pause = max(pause, 4*time.Since(begun))
			rested = time.Now().Add(min(4*time.Since(begun), reconcileRestMax))
		} else {
			d.stopRunners()
		}
		select {
		case <-ctx.Done():
			return
		case <-leader:
			continue
		case <-documents:
			// A pass visits every subscription, so a series of changes must not get one each.
			if waitUntil(ctx, leader, rested) != nil {
				return
			}
		case <-topics:
			// New topics come in bursts, so wait briefly to handle them together.
			if waitUntil(ctx, leader, time.Now().Add(pause)) != nil {
				return
			}
		case <-again:
		}
	}
}

// stopRunners stops all subscriptions when this node is not the leader. Requests in progress continue, and their results are forwarded to
// the new leader.
func (d *Dispatcher) stopRunners() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stopRunnersLocked()
}

func (d *Dispatcher) stopRunnersLocked() {
	for _, f := range d.runners {
		f.stop()
	}
	clear(d.runners)
	d.term, d.workers = 0, 0
}

func (f *runner) stop() {
	f.cancel()
	f.ep.retire()
	f.http.retire()
}

// successor returns the worker for a topic in the current revision of f's subscription. It returns nil if that revision cannot take over a
// pending single-message push.
func (d *Dispatcher) successor(f *runner, topic string) *topicWorker {
	d.mu.Lock()
	defer d.mu.Unlock()
	next := d.runners[f.sub.ID]
	if next == nil || next.sub.Paused || next.sub.BatchSize > 0 {
		return nil
	}
	return next.workers[topic]
}

// reconcile starts and stops runners and workers to match the current subscriptions and topics.
func (d *Dispatcher) reconcile(ctx context.Context, term uint64) error {
	d.planning.Lock() // serialised, so that an older assignment of topics to subscriptions never overwrites a newer one
	defer d.planning.Unlock()
	revision := d.backend.Status().AppliedIndex
	c, err := d.catalog.load(ctx, d.backend)
	if err != nil {
		return err
	}
	subs := c.subs
	d.retirer.needed.Store(slices.ContainsFunc(c.records, needsRetirer))
	d.unrouted.members.Store(new(c.members()))
	known, err := matchingTopics(ctx, d.backend, subs)
	if err != nil {
		return err
	}
	p := makePlan(subs, known).withRosters(c.records).at(revision)
	for id, names := range p.topics {
		p.topics[id] = slices.DeleteFunc(names, func(topic string) bool { return !d.cells.Holds(topic) })
	}
	d.setRunners(subs, p, term)
	return d.syncOverrides(ctx, p)
}

// setRunners starts and stops subscriptions and their per-topic workers to match plan, unless this node no longer leads in term.
func (d *Dispatcher) setRunners(subs []*Subscription, plan *plan, term uint64) {
	secret := d.backend.Secret()
	d.mu.Lock()
	defer d.mu.Unlock()
	if now, ok := d.backend.Leading(); !ok || now != term || d.draining {
		return
	}
	if d.term != term {
		d.stopRunnersLocked()
		d.term = term
		d.log.Info("pushing", "term", term, "subscriptions", len(subs))
	}
	d.sealer.Store(proto.NewSealer(secret)) // the secret changes when the cluster is added as a cell
	for id, f := range d.runners {
		i, there := slices.BinarySearchFunc(subs, id, func(s *Subscription, id string) int { return strings.Compare(s.ID, id) })
		// Stop a subscription that was deleted or changed. Also restart one that lost all its topics: no worker would be left to send the
		// circuit breaker's probe, so its queued pushes would wait for ever.
		if !there || subs[i].Revision != f.sub.Revision || len(f.workers) > 0 && len(plan.topics[id]) == 0 {
			d.workers -= len(f.workers)
			f.stop()
			delete(d.runners, id)
		}
	}
	for _, s := range subs {
		f := d.runners[s.ID]
		if f == nil {
			f = d.newRunner(s)
			d.runners[s.ID] = f
		}
		d.setWorkers(f, plan)
	}
}

func (d *Dispatcher) newRunner(s *Subscription) *runner {
	f := &runner{sub: s.target(), http: newRequester(s, d.guard, requestsMax), workers: make(map[string]*topicWorker)}
	if d.rehearsal != nil && !d.rehearsal(s.URL) {
		f.sub.Paused, f.pausedBy = true, "this node is a rehearsal, and the endpoint is not under its --rehearsal-url"
	}
	f.ep = newEndpoint(f.sub, &d.pool)
	f.ctx, f.cancel = context.WithCancel(d.life)
	d.loop.Go((&canaries{d: d, runner: f}).run)
	return f
}

// setWorkers starts a worker for each new topic of a runner, stops those of removed topics, and updates the group settings of the rest.
func (d *Dispatcher) setWorkers(f *runner, p *plan) {
	want := p.topics[f.sub.ID]
	for topic, l := range f.workers {
		if _, wanted := slices.BinarySearch(want, topic); !wanted {
			l.cancel()
			delete(f.workers, topic)
			d.workers--
		}
	}
	for _, topic := range want {
		settings := p.settings[groupKey{topic, f.sub.Group}]
		if l := f.workers[topic]; l != nil {
			l.settings.Store(settings)
			continue
		}
		if d.workers >= workersMax {
			d.log.Error("the limit of subscribed topics is reached", "max", workersMax, "subscription", f.sub.ID)
			f.overLimit.Store(true)
			return
		}
		l := &topicWorker{d: d, runner: f, topic: topic, ended: make(chan struct{}, 1)}
		l.settings.Store(settings)
		l.ctx, l.cancel = context.WithCancel(f.ctx)
		f.workers[topic] = l
		d.workers++
		d.loop.Go(l.run)
	}
	f.overLimit.Store(false)
}
