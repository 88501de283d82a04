// Package held delivers the pops of job frameworks and of chosen keys at least once. The cluster holds a popped element (kv.HoldPop) until the Client of its
// connection confirms or returns it, through the node's Holder. The holders of all nodes return what a dead one has left.
// See "Held pops" in compat/DESIGN.md.
package held

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/internal/sys/pause"
	"tercet.dev/tercet/raft"
)

const (
	// slotsMax bounds the unconfirmed pops of a node.
	slotsMax = 1 << 18
	// gatherDelay is how long confirmations and returns wait for others to share their command.
	gatherDelay = 20 * time.Millisecond
	// rideDelay is how long a confirmation waits for the slot's next pop to commit it. A command of its own would split the entries of
	// busy workers.
	rideDelay  = 30 * time.Millisecond
	retryDelay = 100 * time.Millisecond
)

// Backend is the node.
type Backend interface {
	Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error)
	Query(ctx context.Context, q proto.Query) (proto.Answer, error)
	StaleQuery(q proto.Query) (proto.Answer, error)
	Watch(kind raft.WatchKind, name string) (<-chan struct{}, func())
}

// Holder issues the tickets of one process, and replicates what becomes of them.
type Holder struct {
	Setting Setting
	// Returned counts the elements that this node has put back.
	Returned *prometheus.CounterVec
	// ConfirmAfter is the time after which a written reply is confirmed, and SilenceMax that after which a holder counts as dead.
	// OutageMin is the time without a quorum that makes an outage, and HostSilenceMax that after which a client's host counts as dead.
	// Tests change them before Start.
	ConfirmAfter, SilenceMax, OutageMin, HostSilenceMax time.Duration

	// backend is nil in a connector. call makes one attempt at a command, and a timeout of 0 is none.
	backend  Backend
	call     func(timeout time.Duration, args [][]byte) (kv.Value, error)
	log      hclog.Logger
	retryLog rate.Sometimes
	// name is node followed by nonceBytes that tell this process from the node's earlier ones.
	node string
	name []byte

	ctx                   context.Context
	cancel                context.CancelFunc
	wg                    sync.WaitGroup
	confirmDue, returnDue chan struct{}
	probeDue, verifyDue   chan struct{}

	outages     outages
	overloads   overloads
	unconfirmed atomic.Int64

	mu       sync.Mutex
	sequence uint64
	// slots counts those ever used, of which free belong to no client.
	slots uint32
	free  []uint32
	// confirmed has the latest confirmation of each slot. It, returning and arrivals have not been proposed yet, and proposing
	// counts the batches that are on their way.
	confirmed map[uint32]confirmation
	returning []returning
	arrivals  []arrival
	proposing int
}

type confirmation struct {
	sequence uint64
	at       time.Time
}

type returning struct {
	kv.Ticket
	reason string
}

const nonceBytes = 10

// NewHolder returns the holder of the named node.
func NewHolder(backend Backend, node string, log hclog.Logger) *Holder {
	h := &Holder{
		Setting: Setting{backend: backend}, Returned: newCounter(), ConfirmAfter: time.Second, SilenceMax: 10 * time.Second,
		OutageMin: time.Second, HostSilenceMax: hostSilenceMax, retryLog: rate.Sometimes{Interval: 10 * time.Second},
		backend: backend, log: log, node: node, name: []byte(node + rand.Text()[:nonceBytes]),
		confirmDue: make(chan struct{}, 1), returnDue: make(chan struct{}, 1), confirmed: map[uint32]confirmation{},
		probeDue: make(chan struct{}, 1), verifyDue: make(chan struct{}, 1),
	}
	h.Setting.current.Store(&Patterns{Replaced: make(chan struct{})})
	h.ctx, h.cancel = context.WithCancel(context.Background())
	h.call = func(timeout time.Duration, args [][]byte) (kv.Value, error) {
		return Call(h.ctx, backend, timeout, args)
	}
	return h
}

// Start starts the goroutines, which run until Close.
func (h *Holder) Start() {
	h.wg.Go(func() { h.gather(h.confirmDue, h.proposeConfirmations) })
	h.wg.Go(func() { h.gather(h.returnDue, h.proposeReturns) })
	h.wg.Go(func() { h.gather(h.verifyDue, h.proposeTestWrite) })
	if h.backend == nil {
		h.wg.Go(h.beat)
		return
	}
	h.Setting.follow(h.ctx, &h.wg)
	h.wg.Go(h.probeQuorum)
	h.wg.Go(h.watchHolders)
}

// Unconfirmed counts the pops that have taken elements, and that this node has yet to confirm or return.
func (h *Holder) Unconfirmed() int64 { return h.unconfirmed.Load() }

// Flush waits until the confirmations and returns so far have committed, the node refuses them, or ctx ends.
func (h *Holder) Flush(ctx context.Context) {
	for {
		h.mu.Lock()
		done := len(h.confirmed)+len(h.returning)+len(h.arrivals)+h.proposing == 0
		h.mu.Unlock()
		if done || h.ctx.Err() != nil || !syncutil.Sleep(ctx, time.Millisecond) {
			return
		}
	}
}

// Close stops the holder. What it still holds returns as after a crash.
func (h *Holder) Close() {
	h.cancel()
	h.wg.Wait()
}

// issue returns a ticket for one of a client's spare slots, or else for another.
func (h *Holder) issue(spare *[]uint32) (kv.Ticket, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(*spare) == 0 {
		spare = &h.free
	}
	h.sequence++
	t := kv.Ticket{Slot: h.slots, Sequence: h.sequence}
	switch last := len(*spare) - 1; {
	case last >= 0:
		t.Slot, *spare = (*spare)[last], (*spare)[:last]
	case h.slots == slotsMax:
		return t, errs.New(errs.Overloaded, "this node has %d unconfirmed pops: their clients must read the replies", slotsMax)
	default:
		h.slots++
	}
	return t, nil
}

func (h *Holder) release(slots ...uint32) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.free = append(h.free, slots...)
}

// confirm ends a hold. Its slot may be reused at once.
func (h *Holder) confirm(t kv.Ticket) {
	h.unconfirmed.Add(-1)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.confirmed[t.Slot] = (confirmation{t.Sequence, time.Now()})
	if len(h.confirmed) == 1 {
		syncutil.Signal(h.confirmDue)
	}
}

// took notes that a pop has taken elements, and so has committed the last confirmation of its slot.
func (h *Holder) took(t kv.Ticket) {
	if h.unconfirmed.Add(1) == 1 {
		syncutil.Signal(h.probeDue)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.confirmed[t.Slot].sequence < t.Sequence {
		delete(h.confirmed, t.Slot)
	}
}

// giveBack returns whatever the pops have taken, and then frees their slots.
func (h *Holder) giveBack(reason string, pops ...*Pop) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, p := range pops {
		if p.took {
			h.unconfirmed.Add(-1)
		}
		h.returning = append(h.returning, returning{p.ticket, reason})
		syncutil.Signal(h.returnDue)
	}
}

func (h *Holder) gather(due <-chan struct{}, propose func()) {
	count := func(n int) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.proposing += n
	}
	for awaitSignal(h.ctx, due) && syncutil.Sleep(h.ctx, gatherDelay) {
		count(1)
		propose()
		count(-1)
	}
}

func (h *Holder) proposeConfirmations() {
	pause.Point("held pop: confirm")
	h.mu.Lock()
	var tickets []kv.Ticket
	for slot, c := range h.confirmed {
		if time.Since(c.at) >= rideDelay {
			tickets = append(tickets, kv.Ticket{Slot: slot, Sequence: c.sequence})
			delete(h.confirmed, slot)
		}
	}
	if len(h.confirmed) > 0 {
		syncutil.Signal(h.confirmDue)
	}
	h.mu.Unlock()
	var wg sync.WaitGroup
	for some := range slices.Chunk(tickets, kv.TicketsMax) {
		wg.Go(func() { h.commit([]byte(kv.HoldConfirm), h.name, encodeTickets(some)) })
	}
	wg.Wait()
}

func (h *Holder) proposeReturns() {
	pause.Point("held pop: return")
	h.mu.Lock()
	due := h.returning
	h.returning = nil
	h.mu.Unlock()
	slices.SortFunc(due, func(a, b returning) int { return cmp.Compare(b.Sequence, a.Sequence) })
	for _, reason := range []string{lostConnection, nodeOutage} {
		var tickets []kv.Ticket
		for _, r := range due {
			if r.reason == reason {
				tickets = append(tickets, r.Ticket)
			}
		}
		if h.putBack(h.name, 0, tickets, reason) {
			for _, t := range tickets {
				h.release(t.Slot)
			}
		}
	}
}

// commit proposes a command until it is applied: all of them can be repeated. It returns null if the node stops first.
func (h *Holder) commit(args ...[]byte) kv.Value {
	for {
		v, err := h.call(0, args)
		if err == nil {
			return v
		}
		if errs.CodeOf(err) == errs.Draining || !syncutil.Sleep(h.ctx, retryDelay) {
			return kv.Null
		}
		h.retryLog.Do(func() {
			h.log.Warn("cannot confirm or return held pops; retrying", "command", string(args[0]), "error", err)
		})
	}
}

// Call proposes a command of held pops once. A timeout of 0 is none.
func Call(ctx context.Context, backend Backend, timeout time.Duration, args [][]byte) (kv.Value, error) {
	cmd := (&proto.Call{Args: args}).AppendTo(nil)
	reply, err := backend.Propose(ctx, raft.Proposal{Command: cmd, Require: raft.Majority, Timeout: timeout})
	if err != nil {
		return kv.Null, err
	}
	if reply.Code != errs.OK {
		return kv.Null, errs.Of(reply.Code)
	}
	v, err := kv.Decode(reply.Stream.Value)
	if err == nil && v.Type == kv.TypeError {
		err = errors.New(string(v.Bytes))
	}
	return v, err
}

func encodeTickets(tickets []kv.Ticket) (b []byte) {
	for _, t := range tickets {
		b = t.AppendTo(b)
	}
	return b
}

func decimal(n int64) []byte { return strconv.AppendInt(nil, n, 10) }
