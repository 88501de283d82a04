package proposal

import (
	"testing"
	"time"

	"tercet.dev/tercet/raft/internal/proposal/command"
)

// On a slow disk, sixteen clients with batches of 100 KiB come to share one entry, and so one flush.
func TestBatcherOnSlowDisk(t *testing.T) {
	c := newFedBatcher(t)
	c.env.syncTime = func() time.Duration { return 20 * time.Millisecond }
	const batch = 100 << 10
	c.bring(10, batch)
	first := c.expect("nothing in flight", 10)
	c.bring(6, batch)
	c.expect("beside an entry", 0)
	applied := time.Now()
	c.take(first)
	if c.lingerUntil.Sub(applied) < 40*time.Millisecond {
		t.Error("the wait does not cover the last zone's flush")
	}
	c.callersReplied()
	if time.Until(c.lingerUntil) > 10*time.Millisecond {
		t.Error("the wait lasts for more than half a flush after the replies")
	}
	c.lingerUntil = time.Now().Add(time.Hour)
	c.bring(9, batch)
	c.expect("before the last caller is back", 0)
	c.bring(1, batch)
	c.expect("with all callers", 16)
	c.bring(25, batch)
	c.expect("a full entry", 20)
	c.expect("what it had no room for", 5)
}

func TestEntrySizeIsBounded(t *testing.T) {
	other := &command.Op{Bytes: make([]byte, 100<<10)}
	many := publishOp(1, 100<<10, nil)
	many.Messages = 1000
	for name, c := range map[string]struct {
		op   *command.Op
		sync time.Duration
		want int
	}{
		"fast disk":      {publishOp(1, 100<<10, nil), time.Millisecond, 5},
		"slower disk":    {publishOp(1, 100<<10, nil), 3 * time.Millisecond, 12},
		"stalled disk":   {publishOp(1, 100<<10, nil), time.Hour, 20},
		"small messages": {many, time.Hour, 8},
		"no publish":     {other, time.Hour, 5},
	} {
		n := 0
		for size := new(entrySize); size.add(c.op, pace(c.sync)); {
			n++
		}
		if n != c.want {
			t.Errorf("%s: an entry takes %d commands of 100 KiB, want %d", name, n, c.want)
		}
	}
}
