package compat

import (
	"context"
	"slices"
	"time"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
)

// cmdWait replies with the number of other zones that hold the client's writes. A write is acknowledged once every in-sync zone has it, so
// WAIT blocks only while a zone is out of sync, or after a pop that did not wait for a slow zone.
func cmdWait(c *conn, a [][]byte) {
	n, ok := c.integer(a[1])
	if !ok {
		return
	}
	if others, ok := c.replicas(n, a[2]); ok {
		c.w.Int(others)
	}
}

func cmdWaitAOF(c *conn, a [][]byte) {
	local, ok0 := resp.ParseInt(a[1])
	n, ok1 := resp.ParseInt(a[2])
	switch {
	case !ok0 || !ok1:
		c.w.Error("ERR value is not an integer or out of range")
	case local < 0 || local > 1:
		c.w.Error("ERR value is out of range, value must between 0 and 1")
	case n < 0:
		c.w.Error("ERR value is out of range, must be positive")
	default:
		if others, ok := c.replicas(n, a[3]); ok {
			c.w.Array(2)
			c.w.Int(1)
			c.w.Int(others)
		}
	}
}

// zonesEvery is how often a blocked WAIT checks whether more zones are in sync.
const zonesEvery = 50 * time.Millisecond

// waitMax bounds the time-out of WAIT, in milliseconds.
const waitMax = int64(1 << 40)

// replicas waits until n other zones hold the client's writes, and returns how many do. timeout is the client's argument, in milliseconds; 0
// means for ever. In a transaction it does not wait. It returns false if the client has disconnected or was sent an error.
func (c *conn) replicas(n int64, timeout []byte) (held int64, ok bool) {
	ms, text := argv.Timeout(timeout)
	if text != "" {
		c.w.Error(text)
		return 0, false
	}
	held = int64(c.replies.Zones()) - 1
	if held < 0 { // the client has not written
		held = int64(len(c.s.backend.Status().InSync)) - 1
	}
	held = max(held, 0)
	if held >= n || c.inExec {
		return held, true
	}
	most := time.Duration(min(ms, waitMax)) * time.Millisecond
	deadline := time.Now().Add(most)
	left := func() time.Duration { return min(most, max(time.Until(deadline), time.Millisecond)) } // 0 means for ever
	held = max(held, c.zonesHoldingAll(n, most))
	if held >= n {
		return held, true
	}
	b := c.block(left())
	defer b.end()
	for held < n {
		look := time.AfterFunc(zonesEvery, func() { syncutil.Signal(b.wake) })
		ended := b.next()
		look.Stop()
		switch ended {
		case woken:
			held = max(held, c.zonesHoldingAll(n, left()))
		case clientGone, stopped, unblockedError:
			c.finishWait(ended)
			return 0, false
		default:
			return held, true
		}
	}
	return held, true
}

// zonesHoldingAll returns how many other zones hold everything written so far, or 0 if fewer than n are in sync or only slow. It commits an
// empty entry: a zone that holds it also holds all earlier ones.
func (c *conn) zonesHoldingAll(n int64, most time.Duration) int64 {
	// Keep the timeout short in case a zone fails now. The caller retries.
	require, limit := raft.InSyncZones, time.Second
	status := c.s.backend.Status()
	slow := slices.ContainsFunc(status.Nodes, func(m raft.NodeStatus) bool { return m.SlowDisk != "" && !m.InSync })
	switch inSync := int64(len(status.InSync)); {
	case inSync == n && slow: // it can be 10 s behind
		require, limit = raft.AllZones, c.s.limits.RequestTimeout
	case inSync <= n:
		return 0
	}
	if most > 0 {
		limit = min(limit, most)
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	tick := proto.Tick{}
	reply, err := c.s.backend.Propose(ctx, raft.Proposal{Command: tick.AppendTo(nil), Require: require})
	if err != nil {
		return 0
	}
	return int64(reply.Zones) - 1
}
