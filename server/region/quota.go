package region

import (
	"context"
	"encoding/json"
	"sync"
	"time"

	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/wire/forward"
)

// quotaSubject is the subject of the questions that nodes ask the leader, which counts for the cluster.
const quotaSubject = "deferred quota"

// askTimeout bounds such a question. Tests raise it.
var askTimeout = time.Second

// reservationTime is how long a publish may take to store what it has reserved. A scan cannot find it before that.
const reservationTime = 5 * time.Second

// usage is the leader's count of what an outbox holds.
type usage struct {
	// counted is closed after the first scan.
	counted chan struct{}

	mu   sync.Mutex
	held forward.Amount
	// recent are the reservations of the current and the previous period of reservationTime.
	recent [2]forward.Amount
	// full is set when a reservation is refused.
	full bool
}

// reserve adds to the count unless that exceeds the quota. A negative amount frees.
func (u *usage) reserve(a forward.Amount, quota int64) (held int64, ok bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if a.Messages > 0 && u.held.Bytes+a.Bytes > quota {
		u.full = true
		return u.held.Bytes, false
	}
	if a.Messages > 0 {
		u.recent[0] = sum(u.recent[0], a)
	}
	u.held = sum(u.held, a)
	return u.held.Bytes, true
}

// correct replaces the count from before a scan by what the scan found. It keeps the changes made meanwhile, and as
// much of the excess as the recent reservations can explain.
func (u *usage) correct(before, found forward.Amount) {
	u.mu.Lock()
	defer u.mu.Unlock()
	most := sum(found, sum(u.recent[0], u.recent[1]))
	u.held = sum(u.held, forward.Amount{
		Messages: min(max(before.Messages, found.Messages), most.Messages) - before.Messages,
		Bytes:    min(max(before.Bytes, found.Bytes), most.Bytes) - before.Bytes,
	})
}

// age starts the next period, and reports whether any reservation is no longer recent.
func (u *usage) age() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	old := u.recent[1]
	u.recent = [2]forward.Amount{1: u.recent[0]}
	return old.Messages > 0
}

// sum adds two amounts. The result is never negative.
func sum(a, b forward.Amount) forward.Amount {
	return forward.Amount{Messages: max(a.Messages+b.Messages, 0), Bytes: max(a.Bytes+b.Bytes, 0)}
}

// read returns the count, and whether a reservation was refused since the last call.
func (u *usage) read() (held forward.Amount, full bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	full, u.full = u.full, false
	return u.held, full
}

type quotaQuestion struct {
	Region  string
	Reserve forward.Amount
}

type quotaAnswer struct {
	Refused         bool
	Bytes           int64
	RelocationError string
}

func (r *Router) answerQuota(question []byte) ([]byte, error) {
	var q quotaQuestion
	if err := json.Unmarshal(question, &q); err != nil {
		return nil, err
	}
	n, e := r.Neighbour(q.Region)
	if e != nil {
		return nil, e
	}
	u := n.usage.Load()
	if u == nil {
		return nil, errs.Of(errs.NotLeader)
	}
	if q.Reserve.Messages >= 0 {
		await(context.Background(), u.counted, askTimeout/2)
	}
	held, ok := u.reserve(q.Reserve, r.o.Quota)
	answer := quotaAnswer{Refused: !ok, Bytes: held}
	if text := n.relocationError.Load(); text != nil {
		answer.RelocationError = *text
	}
	return json.Marshal(answer)
}

func (n *Neighbour) askLeader(ctx context.Context, reserve forward.Amount) (answer quotaAnswer, err error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	data, err := n.router.o.AskOutbox(ctx, quotaSubject, encode(quotaQuestion{n.Region, reserve}))
	if err == nil {
		err = json.Unmarshal(data, &answer)
	}
	return answer, err
}

// Reserve counts messages that are about to be deferred against the quota. During an election it admits them: the next leader
// counts the outbox anew.
func (n *Neighbour) Reserve(ctx context.Context, a forward.Amount) *errs.Error {
	if answer, err := n.askLeader(ctx, a); err == nil && answer.Refused {
		return errs.New(errs.DeferredQuota, "region %s is unavailable, and %d more bytes would exceed the quota of region %s, which holds %d bytes for it",
			n.Region, a.Bytes, n.router.o.Region, answer.Bytes)
	}
	return nil
}

// CountDeferred records messages that were stored in the outbox.
func (n *Neighbour) CountDeferred(messages int) { n.deferred.Add(float64(messages)) }

// account keeps the leader's count. Reservations add to it and relocations subtract from it. Everything else (expiry, dropped
// dead letters, failed publishes) shows as a difference from the engine's number of messages, and is corrected by a scan once the
// outbox is idle or full.
func (n *Neighbour) account(ctx context.Context) {
	u := &usage{counted: make(chan struct{})}
	n.usage.Store(u)
	defer n.usage.Store(nil)
	for n.recount(ctx, u) != nil {
		if !syncutil.Sleep(ctx, pollEvery) {
			return
		}
	}
	close(u.counted)
	type counts struct{ engine, own int64 }
	var previous, scanned counts
	aged := time.Now()
	for pause := pollEvery; syncutil.Sleep(ctx, pause); {
		pause = pollEvery
		if time.Since(aged) >= reservationTime {
			aged = time.Now()
			if u.age() {
				scanned = counts{} // the last scan may have kept them
			}
		}
		b, err := n.backlog(n.router.node.StaleQuery)
		held, full := u.read()
		now := counts{b.waiting + b.parked, held.Messages}
		differs := now.engine != now.own || now.own == 0 && held.Bytes > 0
		if err == nil && differs && now != scanned && (full || now == previous) {
			begun := time.Now()
			if n.recount(ctx, u) == nil {
				held, _ = u.read()
				scanned = counts{now.engine, held.Messages}
			}
			pause = max(pause, 10*time.Since(begun))
		}
		previous = now
	}
}

// recount corrects the count by a scan of the outbox.
func (n *Neighbour) recount(ctx context.Context, u *usage) error {
	before, _ := u.read()
	var found forward.Amount
	topic, err := query.Read(ctx, n.router.node, query.Topic{Name: n.Outbox()})
	for from, more := uint64(0), err == nil; more; {
		end := topic.Next
		var page query.MessagePage
		page, err = query.Read(ctx, n.router.node, query.Browse{Topic: n.Outbox(), From: from, Max: int(min(query.PageMax, end-from))})
		for i := range page.Messages {
			found = forward.Amount{Messages: found.Messages + 1, Bytes: found.Bytes + sizeOf(&page.Messages[i])}
		}
		from, more = page.Next, err == nil && page.More && page.Next < end
	}
	if err != nil && errs.CodeOf(err) != errs.TopicNotFound {
		return err
	}
	u.correct(before, found)
	return nil
}
