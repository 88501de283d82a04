package harness

import (
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// A SyncHold blocks a node's log syncs from an exact point on.
//
// The node reads its sync delay from a file before each sync. Here that file is a named pipe, so each sync waits until
// the test has closed the other end.
type SyncHold struct {
	holding atomic.Bool
	// Release lets the blocked syncs and all later ones proceed.
	Release func()
}

// HoldSyncs calls from before each sync of the node's log, when the data has been written. Once that returns true, no
// sync ends until Release. It needs Options.SlowDisks.
func (n *Node) HoldSyncs(from func() bool) *SyncHold {
	tb, file := n.c.TB, n.syncDelayFile()
	tb.Helper()
	if !n.c.opts.SlowDisks {
		tb.Fatal("HoldSyncs needs Options.SlowDisks")
	}
	if err := syscall.Mkfifo(file, 0o600); err != nil {
		tb.Fatal(err)
	}
	h, released := &SyncHold{}, make(chan struct{})
	var gate sync.WaitGroup
	gate.Go(func() {
		if err := h.run(file, from, released); err != nil {
			tb.Errorf("hold the syncs of %s: %v", n.ID, err)
		}
	})
	h.Release = sync.OnceFunc(func() {
		close(released)
		gate.Wait()
	})
	tb.Cleanup(h.Release)
	return h
}

// Holding reports whether a sync is blocked.
func (h *SyncHold) Holding() bool { return h.holding.Load() }

func (h *SyncHold) run(file string, from func() bool, released <-chan struct{}) error {
	poll := time.NewTicker(time.Millisecond)
	defer poll.Stop()
	for {
		select {
		case <-poll.C:
		case <-released:
			pipe, err := os.OpenFile(file, os.O_RDWR, 0)
			return errors.Join(err, os.Remove(file), pipe.Close())
		}
		pipe, err := os.OpenFile(file, os.O_WRONLY|syscall.O_NONBLOCK, 0)
		if errors.Is(err, syscall.ENXIO) { // no sync is waiting
			continue
		}
		// The next sync gets a new pipe, or it could pass unchecked together with this one.
		err = errors.Join(err, syscall.Mkfifo(file+".next", 0o600), os.Rename(file+".next", file))
		if err == nil && from() {
			h.holding.Store(true)
			<-released
		}
		if err := errors.Join(err, pipe.Close()); err != nil {
			return err
		}
	}
}
