package engine

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
)

// idle lets time pass without traffic, making the checkpoints that a node would: one for what was applied last, then only those that
// NeedsReclaim asks for. It returns the number of the latter.
func (l *testLog) idle(d time.Duration) (checkpoints int) {
	l.checkpoint()
	for range d / (2 * time.Second) {
		l.pass(2 * time.Second)
		if l.e.NeedsReclaim(l.now.Cluster) {
			l.apply(&proto.Tick{})
			l.checkpoint()
			checkpoints++
		}
	}
	return checkpoints
}

func TestIdleEngineReclaims(t *testing.T) {
	const count, size, week = 400, 2000, 7 * 24 * time.Hour
	every := func(n int, short time.Duration) func(int) time.Duration {
		return func(i int) time.Duration {
			if i%n == 0 {
				return week
			}
			return short
		}
	}
	for _, c := range []struct {
		name      string
		retention func(i int) time.Duration
		remove    proto.Command
		restart   bool
		live      int
	}{
		{name: "expiry", retention: func(int) time.Duration { return time.Minute }},
		{name: "mixed expiry", retention: every(20, time.Minute), live: count / 20},
		{name: "a third live", retention: every(3, time.Minute), live: count/3 + 1},
		{name: "mixed expiry after a restart", retention: every(20, time.Minute), restart: true, live: count / 20},
		{name: "purge", retention: every(1, 0), remove: &proto.Purge{Topic: "t"}},
		{name: "trim", retention: every(1, 0), remove: &proto.StreamTrim{Key: "t", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 10}}, live: 10},
	} {
		for _, inLog := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, in the log: %t", c.name, inLog), func(t *testing.T) {
				o := Options{RecentBytes: -1, packBytes: 64 << 10, InLogBytes: 1000}
				var l *testLog
				slack := o.packBytes / 4
				if inLog {
					var s *segmentLog
					l, s = inLogTest(t, o)
					slack += s.limit + size // the segment that the log writes to
				} else {
					l = openTest(t, o)
				}
				defer func() { l.close() }()
				for i := range count {
					l.apply(&proto.Publish{Topic: "t", Messages: messages(c.retention(i), fmt.Sprintf("%0*d", size, i))})
					if i%50 == 0 {
						l.checkpoint()
					}
				}
				if c.restart {
					l.checkpoint()
					l.close()
					l.open()
				}
				if c.remove != nil {
					l.apply(c.remove)
				}
				l.idle(2 * time.Minute)
				live := int64(c.live * size)
				if stored := packTotal(t, l); stored > 2*live+slack {
					t.Errorf("%d bytes are stored for %d live", stored, live)
				}
				// Pebble's estimate includes a block of each table in level 0, and its compactions do not follow the simulated clock.
				if err := l.e.shard.Store.DB.Compact(t.Context(), []byte{0}, []byte{0xff}, false); err != nil {
					t.Fatal(err)
				}
				if got := int64(l.e.DiskUsage(l.now.Cluster).Live); got < live || got > live+live/2+4<<10 {
					t.Errorf("DiskUsage reports %d live bytes, want about %d", got, live)
				}
				if n := l.idle(10 * time.Minute); n > 0 {
					t.Errorf("%d more checkpoints with nothing to reclaim", n)
				}
				if got := len(drain(t, l, "t", "g")); got != c.live {
					t.Errorf("%d messages delivered, want %d", got, c.live)
				}
			})
		}
	}
}

func TestDiskPressureReclaimsMore(t *testing.T) {
	l := openTest(t, Options{RecentBytes: -1, packBytes: 64 << 10})
	defer l.close()
	for i := range 300 {
		l.apply(&proto.Publish{Topic: "t", Messages: messages([]time.Duration{time.Hour, time.Hour, time.Second}[i%3], fmt.Sprintf("%02000d", i))})
	}
	l.checkpoint()
	before := packTotal(t, l)
	l.idle(time.Minute)
	want(t, "bytes stored with two thirds live", packTotal(t, l), before)
	l.e.SetDiskPressure(true)
	l.idle(20 * time.Second)
	if after := packTotal(t, l); after > before*3/4 {
		t.Errorf("%d of %d bytes are left under disk pressure", after, before)
	}
	want(t, "messages", len(drain(t, l, "t", "g")), 200)
}

func TestDelayedPayloadsAreReclaimed(t *testing.T) {
	for name, remove := range map[string]proto.Command{"expiry": &proto.Tick{}, "purge": &proto.Purge{Topic: "t"}} {
		t.Run(name, func(t *testing.T) {
			l := openTest(t, Options{RecentBytes: -1, packBytes: 64 << 10})
			defer l.close()
			for range 200 {
				l.apply(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Body: make([]byte, 10_000), Delay: time.Second, Retention: time.Minute}}})
			}
			l.checkpoint()
			if got := l.e.DiskUsage(l.now.Cluster).Live; got < 1_000_000 {
				t.Fatalf("%d live bytes of 2 MB", got)
			}
			l.apply(remove)
			l.idle(2 * time.Minute)
			if m := l.e.Metrics(); m.BlobFiles.LiveSize > 100_000 {
				t.Errorf("blob files still take %d bytes", m.BlobFiles.LiveSize)
			}
		})
	}
}

// TestBackupDefersRewriting: while a backup links the packs, copying them would only take more space.
//
//tier:concurrent
func TestBackupDefersRewriting(t *testing.T) {
	l := openTest(t, Options{RecentBytes: -1, packBytes: 64 << 10})
	defer l.close()
	for i := range 100 {
		l.apply(&proto.Publish{Topic: "t", Messages: append(messages(time.Second, fmt.Sprintf("%02000d", i)), messages(time.Hour, "long")...)})
	}
	x, err := l.e.ExportBackup()
	if err != nil {
		t.Fatal(err)
	}
	before := packTotal(t, l)
	l.pass(time.Minute)
	l.apply(&proto.Tick{})
	want(t, "checkpoints to reclaim during a backup", l.idle(time.Minute), 0)
	want(t, "bytes stored during a backup", packTotal(t, l), before)
	if err := x.Close(); err != nil {
		t.Fatal(err)
	}
	l.idle(time.Minute)
	if after := packTotal(t, l); after > before/2 {
		t.Errorf("%d of %d bytes are left after the backup", after, before)
	}
}

func TestDiskPressureAsksForTheFirstCheckpoint(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.apply(&proto.Publish{Topic: "t", Messages: messages(time.Hour, "x")})
	want(t, "NeedsReclaim without pressure", l.e.NeedsReclaim(l.now.Cluster), false)
	l.e.SetDiskPressure(true)
	want(t, "NeedsReclaim under pressure", l.e.NeedsReclaim(l.now.Cluster), true)
}
