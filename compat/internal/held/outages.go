package held

import (
	"context"
	"sync"
	"time"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/documents"
)

// A worker records a job before it runs it, and drops the job if that write fails. This file finds out whether it may have failed.

const (
	// probeEvery is the interval of the quorum checks of a node with unconfirmed pops.
	probeEvery = 100 * time.Millisecond
	// writeTimeout ends a test write before the request timeout ends a client's write that began ConfirmAfter earlier.
	writeTimeout = 3 * time.Second
)

// outages counts the gaps between a node's contacts with a quorum. A gap while it has no pops counts too, and concerns none.
type outages struct {
	mu    sync.Mutex
	last  time.Time
	count uint64
}

// contact notes a response from a quorum, and returns the number of outages so far.
func (o *outages) contact(outageMin time.Duration) uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	now := time.Now()
	if now.Sub(o.last) >= outageMin {
		o.count++
	}
	o.last = now
	return o.count
}

// current returns the number of outages that have ended, and the time since the last contact.
func (o *outages) current() (count uint64, gap time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.count, time.Since(o.last)
}

// healthySince reports whether a pop is undisturbed, and no outage seems to have begun.
func (h *Holder) healthySince(p *Pop) bool {
	count, gap := h.outages.current()
	return p.undisturbed(count) && gap < h.OutageMin/3
}

// probeQuorum keeps in contact while pops are unconfirmed. It reads, so that a slow disk or a long script is no outage.
func (h *Holder) probeQuorum() {
	for awaitSignal(h.ctx, h.probeDue) {
		for syncutil.Sleep(h.ctx, probeEvery) && h.Unconfirmed() > 0 {
			if _, gap := h.outages.current(); gap < probeEvery/2 {
				continue
			}
			ctx, cancel := context.WithTimeout(h.ctx, h.OutageMin)
			_, err := documents.Read(documents.Linearizable(ctx, h.backend), table, Parameter)
			cancel()
			if err == nil {
				h.outages.contact(h.OutageMin)
			}
		}
	}
}

// An arrival says that a client has received its output up to the position end.
type arrival struct {
	c   *Client
	end int64
}

// verify has the pops of an arrival settled after the next test write.
func (h *Holder) verify(a arrival) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.arrivals = append(h.arrivals, a)
	syncutil.Signal(h.verifyDue)
}

// testWrite proposes a heartbeat. It retries Overloaded until writeTimeout, because a healthy leader's queue can be full for a moment.
func (h *Holder) testWrite() (err error) {
	deadline := time.Now().Add(writeTimeout)
	for left := writeTimeout; left > 0; left = time.Until(deadline) {
		_, err = h.call(left, [][]byte{[]byte(kv.HoldConfirm), h.name, nil})
		if errs.CodeOf(err) != errs.Overloaded || !syncutil.Sleep(h.ctx, retryDelay) {
			break
		}
	}
	return err
}

// proposeTestWrite sends a heartbeat, and settles the arrivals by its outcome. The confirmation cannot be its own test, because a
// command that has timed out may commit later.
func (h *Holder) proposeTestWrite() {
	h.mu.Lock()
	arrivals := h.arrivals
	h.arrivals = nil
	h.mu.Unlock()
	if len(arrivals) == 0 {
		return
	}
	var count uint64
	err := h.testWrite()
	if err == nil {
		count = h.outages.contact(h.OutageMin)
	}
	for _, a := range arrivals {
		a.c.settle(a.end, func(p *Pop) bool { return err == nil && p.undisturbed(count) })
	}
}
