package bench

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
)

// watchTimeout is the request timeout of a Watch, after which a client tries the next address.
const watchTimeout = 3 * time.Second

// A Watch is a load of numbered messages on servers whose faults somebody else causes. Each message is sent once: one whose
// outcome is unknown is not repeated.
type Watch struct {
	// Result has the load's counts, and LongestPause the longest time without an acknowledgement.
	Result       *Result
	LongestPause time.Duration
	// FirstError is that of the first request that failed, if any.
	FirstError error
	// Timeline is the load's course. ReadBack adds what was lost.
	Timeline Timeline

	workload Workload
	ledger   *Ledger
	recorder *timelineRecorder
}

// RunWatch publishes w to all of s's servers, over HTTP or RESP, and keeps a ledger. The load ends early if stop is
// closed. progress may be nil.
func RunWatch(
	ctx context.Context, stop <-chan struct{}, s *Subject, via Via, w Workload, progress func(published, acknowledged int64),
) (*Watch, error) {
	w.Stamped, w.Batch, w.Consumers = true, 1, 0
	if err := w.Validate(); err != nil {
		return nil, err
	}
	watch := &Watch{workload: w, ledger: NewLedger(), recorder: newTimelineRecorder()}
	var first atomic.Pointer[error]
	hooks := Hooks{
		Progress: progress,
		Stop:     stop,
		Begin:    func() { watch.recorder.begin(time.Now()) },
		End:      func() { watch.recorder.end(time.Now()) },
		Published: func(_ int, ack Ack, err error) {
			if err != nil {
				first.CompareAndSwap(nil, new(err))
				watch.recorder.failed(time.Now())
				return
			}
			watch.ledger.Acknowledged(ack.Stamp)
			watch.recorder.acknowledged(ack.Stamp, time.Now())
		},
	}
	var err error
	switch via {
	case ViaHTTP:
		d := s.httpDriver(w)
		d.Timeout = watchTimeout
		watch.Result, err = runPrepared(ctx, w, d, hooks)
	case ViaRESP:
		d := &RESPDriver{Addrs: s.respAddrs(), Workload: w, Timeout: watchTimeout, Login: s.Login}
		for i, n := range s.Nodes {
			if !n.Replica {
				d.starts = append(d.starts, i)
			}
		}
		watch.Result, err = runPrepared(ctx, w, d, hooks)
	default:
		err = errors.New("a watch needs clients of HTTP or of a Valkey port")
	}
	if err != nil {
		return nil, err
	}
	watch.LongestPause, watch.Timeline = watch.recorder.silence.longest, watch.recorder.timeline()
	if failure := first.Load(); failure != nil {
		watch.FirstError = *failure
	}
	return watch, nil
}

// ReadBack compares the ledger with what s has stored. After an error, the balance counts all that was not read as lost.
// Over HTTP it acknowledges the messages in a new group, and gives up on missing ones without an error.
func (w *Watch) ReadBack(ctx context.Context, s *Subject, via Via, group string) (Balance, error) {
	ledger := w.ledger.onlyAcknowledged()
	var err error
	if via == ViaHTTP {
		err = account(ctx, s, w.workload, group, ledger)
	} else {
		err = ledger.readStream(ctx, &RESPDriver{Addrs: s.respAddrs(), Workload: w.workload, Login: s.Login})
	}
	w.Timeline = w.recorder.timeline(ledger)
	return ledger.Balance(), errors.Join(err, ctx.Err())
}

// Acknowledged returns how many messages the servers have acknowledged.
func (w *Watch) Acknowledged() int64 { return w.ledger.Balance().Acknowledged }
