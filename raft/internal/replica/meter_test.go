package replica

import (
	"testing"
	"time"

	"tercet.dev/tercet/raft/internal/transport"
	"tercet.dev/tercet/wal"
)

// fakeLog says what the test wants of the disk.
type fakeLog struct {
	transport.WAL
	durable wal.LSN
	oldest  time.Duration
}

func (l *fakeLog) Durable() wal.LSN                 { return l.durable }
func (l *fakeLog) Unsynced() (int64, time.Duration) { return 1, l.oldest }

// A disk that takes long for each sync is slow; one that finishes none is stalled.
func TestSlowIsNotStalled(t *testing.T) {
	now := time.Unix(0, 0)
	f := &fakeLog{oldest: time.Second}
	l := &syncedLog{log: f, now: func() time.Time { return now }}
	look := func(want time.Duration) {
		t.Helper()
		if _, got := l.Unsynced(); got != want {
			t.Errorf("nothing for %v, want %v", got, want)
		}
	}
	// What waits came while the sync before was under way, each time.
	for range 40 {
		f.durable++
		f.oldest = 1500 * time.Millisecond
		look(0)
		now = now.Add(1500 * time.Millisecond)
		f.oldest = 3 * time.Second
		look(1500 * time.Millisecond)
	}
	if got := l.syncDuration(); got < 1400*time.Millisecond || got > 1500*time.Millisecond {
		t.Errorf("a sync takes %v", got)
	}
	now = now.Add(time.Minute)
	f.oldest += time.Minute
	look(61500 * time.Millisecond)
	// After a rest the disk is not to blame for it.
	now = now.Add(time.Hour)
	f.oldest = time.Millisecond
	look(time.Millisecond)
}

// The meter spans a log of any length, to within 2 %.
func TestMeterSpansALongLog(t *testing.T) {
	const entries, size = 500_000, 100 << 10
	var m logMeter
	for index := uint64(1); index <= entries; index++ {
		m.note(index, wal.LSN(index*size))
	}
	for back := uint64(1); back < entries; back += 1 + back/3 {
		want := int64(back * size)
		if got := m.between(entries-back, entries, entries*size); got < want || got > want+want/50 {
			t.Errorf("the last %d bytes are estimated at %d", want, got)
		}
	}
	if len(m.samples) > meterSamples {
		t.Errorf("%d samples", len(m.samples))
	}
}
