package workers

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/test/harness"
)

const (
	quorumOutage = 15 * time.Second
	// starvation is about the silence after which a client leaves a node.
	starvation   = 800 * time.Millisecond
	sendInterval = 300 * time.Millisecond
	// handlerDuration exceeds sendInterval, so that a fault meets a running handler.
	handlerDuration = 400 * time.Millisecond
)

// faults are those of one cluster, which all implementations go through together.
type faults struct {
	*cluster
	// sendsMayFail is set from the loss of the quorum on.
	sendsMayFail atomic.Bool
	over         chan struct{}

	mu      sync.Mutex
	ledgers map[*rig]*ledger
}

// endure sends and handles messages through the faults of its worker and then of the cluster, which wait for joined.
func (f *faults) endure(r *rig, joined func()) {
	l, send := r.keepLedger(handlerDuration), r.startSender()
	ctx, stopSending := context.WithCancel(r.Context())
	var sending sync.WaitGroup
	defer sending.Wait()
	defer stopSending()
	sending.Go(func() {
		for n := 0; !r.Failed() && syncutil.Sleep(ctx, sendInterval); n++ {
			if err := send(n); err == nil {
				l.sent(n)
			} else if !f.sendsMayFail.Load() {
				r.Error(err)
			}
		}
	})
	start := func() *harness.Process {
		worker := r.startWorker(settings{concurrency: 8, leaseSeconds: 6})
		r.awaitProgress(l, "the start of a worker")
		if r.Failed() {
			r.FailNow()
		}
		return worker
	}
	r.stop(start())
	start().Kill()
	worker := start()

	f.mu.Lock()
	f.ledgers[r] = l
	f.mu.Unlock()
	joined()
	<-f.over
	stopSending()
	sending.Wait()
	if !r.Failed() {
		r.awaitEmpty()
		r.stop(worker)
		l.check(r)
	}
}

func (r *rig) awaitProgress(l *ledger, after string) {
	made := l.progress()
	err := harness.Poll(harness.Patience(patience), func() error {
		if made() || r.Failed() {
			return nil
		}
		return errors.New("no message was sent and handled")
	})
	if err != nil {
		r.Errorf("after %s: %v", after, err)
	}
}

// inject runs once every implementation has joined or ended.
func (f *faults) inject(t *testing.T) {
	defer close(f.over)
	if len(f.ledgers) == 0 {
		return
	}
	recovered := func(after string) {
		var all sync.WaitGroup
		for r, l := range f.ledgers {
			all.Go(func() { r.awaitProgress(l, after) })
		}
		all.Wait()
		t.Log("recovered after", after)
	}
	// Every node dies, so each worker loses the one that it uses. The first two are leaders.
	spared := slices.Clone(f.Nodes)
	for kills := 0; len(spared) > 0; kills++ {
		victim := spared[0]
		if kills < 2 {
			victim = f.Leader()
		}
		spared = slices.DeleteFunc(spared, func(n *harness.Node) bool { return n == victim })
		victim.Kill()
		recovered("the loss of " + victim.ID)
		victim.Start()
		f.WaitInSync(f.Zones()...)
	}

	// Every node goes silent, as after the loss of its host.
	for _, victim := range f.Nodes {
		victim.Pause()
		recovered("the silence of " + victim.ID)
		victim.Resume()
		f.WaitInSync(f.Zones()...)
	}
	// A starved node completes requests that have been copied meanwhile.
	for turn := range 6 {
		victim := f.Leader()
		victim.Pause()
		time.Sleep(starvation + time.Duration(turn)*starvation/8)
		victim.Resume()
		recovered("the starvation of " + victim.ID)
	}
	f.WaitInSync(f.Zones()...)

	f.sendsMayFail.Store(true)
	followers, _ := f.Followers()
	for _, n := range followers {
		n.Kill()
	}
	time.Sleep(quorumOutage)
	for _, n := range followers {
		n.Start()
	}
	recovered("the loss of the quorum")
}
