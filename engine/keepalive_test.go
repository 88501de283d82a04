package engine

import (
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/internal/testing/testenv"
)

// The sender hears from a receiver that is held up in one step, but only after each sync of the receiver's disk.
func TestBusyReceiverKeepsItsSnapshot(t *testing.T) {
	var requests, syncs atomic.Int32
	l, sender := openTwins(t, errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileSync && strings.HasSuffix(op.Path, "probe") {
			syncs.Add(1)
		}
		return nil
	})))
	ask := func(request []byte) ([]byte, error) {
		requests.Add(1)
		return sender.e.SupplyPayloads(request)
	}
	longStep := sync.OnceValue(func() int64 {
		before := requests.Load()
		testenv.Eventually(t, "keep-alives", func() bool { return requests.Load() >= before+5 })
		if sent := requests.Load() - before; syncs.Load() < sent {
			t.Errorf("%d keep-alives after %d syncs", sent, syncs.Load())
		}
		return math.MaxInt64
	})
	if _, err := catchUp(t, sender, l, integrity.Sources{Ask: ask, Room: longStep, KeepAlive: time.Millisecond}); err != nil {
		t.Fatal(err)
	}
	sameContents(t, l.e, sender.e)
}
