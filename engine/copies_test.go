package engine

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// tightDisk reports the free space that a test sets.
type tightDisk struct {
	vfs.FS
	free *uint64
}

func (d tightDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: *d.free}, nil
}

// Dead letters that have no room for a copy stay in their blocks, rows and parts, also across restarts.
func TestDeadLettersAreCopiedLateAndWithinTheFreeSpace(t *testing.T) {
	const n, size, reserve = 300, 10_000, 1 << 20
	for _, level := range []uint32{feature.Level9, feature.Max} {
		for _, delay := range []time.Duration{0, time.Minute} {
			t.Run(fmt.Sprint(level, "/", delay), func(t *testing.T) {
				free := uint64(1 << 40)
				l := openBacklog(t, level, Options{FS: tightDisk{vfs.NewMem(), &free}, RecentBytes: -1}, withPark)
				m, large := proto.NewMessage{Retention: time.Hour, Delay: delay}, largeBody(limits.PartBytes+1, 1)
				upload := l.do(&proto.UploadOpen{Topic: "t"}).Upload
				for i, p := range parts(large) {
					l.do(&proto.UploadPart{Upload: upload, Number: uint32(i), Data: p})
				}
				l.do(commitOf(upload, large, m))
				m.Body = largeBody(size, 2)
				for range 3 {
					l.do(copiesOf(n/3, m))
				}
				l.elapse(2 * time.Minute)
				rejectAll := func() (intact int) {
					for {
						ds, _ := l.take(100)
						if len(ds) == 0 {
							return intact
						}
						for _, d := range ds {
							if bytes.Equal(d.Body, m.Body) {
								intact++
							}
						}
						l.settle(proto.Settle{Op: proto.Reject}, ds...)
					}
				}
				rejectAll()
				copiesAfter := func(d time.Duration) int {
					l.e.SetDiskReserve(reserve)
					l.elapse(d)
					l.checkpoint()
					return rowCount(t, l.e, store.RowKept)
				}
				want(t, "dead letters", l.fates(), fmt.Sprint(n+1, " parked []"))
				want(t, "copies before the messages expire", copiesAfter(time.Minute), 0)

				free = reserve / 2
				for range 3 {
					want(t, "copies on a full disk", copiesAfter(2*time.Hour), 0)
					l.restart()
				}
				want(t, "a later checkpoint tries again", l.e.NeedsReclaim(l.now.Cluster+time.Hour.Milliseconds()), true)
				free = reserve/2 + n*size/2
				if got := copiesAfter(time.Minute); got == 0 || got > n/2 {
					t.Errorf("%d copies with room for %d", got, n/2)
				}

				l.restart()
				l.redriveAll()
				l.settle(proto.Settle{Op: proto.Reject}, checkLarge(t, l.testLog, "g", large))
				want(t, "intact after a redrive", rejectAll(), n)
				free = 1 << 40
				want(t, "copies with room", copiesAfter(time.Minute), n+1)
				want(t, "originals", rowCount(t, l.e, store.RowBlock, store.RowStaged), 0)
			})
		}
	}
}

func TestCheckpointCopiesABoundedNumberOfDeadLetters(t *testing.T) {
	l := openBacklog(t, feature.Max, Options{scanLimit: 10_000}, withPark)
	for range 25 {
		l.do(copiesOf(1000, proto.NewMessage{Retention: time.Hour, Body: []byte("late")}))
	}
	for _, copies := range []int{10_000, 20_000, 25_000} {
		l.elapse(time.Hour)
		l.checkpoint()
		want(t, "copies", rowCount(t, l.e, store.RowKept), copies)
	}
}
