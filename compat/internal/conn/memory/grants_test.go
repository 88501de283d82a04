package memory

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/sys/headroom"
)

func TestInputCountsAsItsBufferAndOneCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const gib = 1 << 30
		var allocated atomic.Int64
		defer headroom.Watch(func() (int64, int64) { return 100 * gib, allocated.Load() }, 0)()
		b := New(0, budget.New(1000*gib))
		for _, c := range []struct {
			gib  int
			fits bool
		}{{50, false}, {25, true}, {25, false}, {20, true}} {
			m := b.NewClient("writer")
			defer m.ReleaseInput()
			if fits := m.ResizeInput(new(Share), c.gib*gib); fits != c.fits {
				t.Fatalf("%+v beside %d GiB: %v", c, allocated.Load()/gib, m.Refusal())
			}
			if c.fits {
				allocated.Add(int64(c.gib) * gib)
				time.Sleep(time.Second) // virtual, until the guard has read it
			}
		}
	})
}
