package pubsub

import (
	"encoding/binary"
	"testing"

	"tercet.dev/tercet/engine/proto/notify"
	"tercet.dev/tercet/internal/sys/headroom"
)

// missingLog reports a miss as soon as somebody listens.
type missingLog struct{ appliedLog }

func (missingLog) OnMissed(missed func(string))       { missed("a partition") }
func (missingLog) OnMessages(func(uint64, []Message)) {}

func TestCausesOfAMiss(t *testing.T) {
	firstPart := append(binary.AppendUvarint([]byte(notify.Magic+"\x01\x00\x01c12345678"), 32<<20), "\x00ab"...)
	for cause, c := range map[string]struct {
		happen func(*Feed)
		// always is set if a node without a subscriber of the channel must report it too.
		always bool
	}{
		"the log": {(*Feed).Start, true},
		"a backlog": {happen: func(f *Feed) {
			f.backlog.published = feedBytesMax + 1
			f.applied(1, []Message{{Channel: []byte("c")}})
		}},
		"no memory": {happen: func(f *Feed) {
			defer headroom.Watch(func() (limit, sockets int64) { return 1 << 40, 1 << 40 }, 0)()
			f.relay.Serve(firstPart)
		}},
	} {
		for _, subscribed := range []bool{true, false} {
			r, missed := subscribedRelay(), false
			r.Missed = func(string) { missed = true }
			if !subscribed {
				r.bus = NewBus()
			}
			c.happen(NewFeed(r, missingLog{}, func(int) {}))
			if missed != (subscribed || c.always) {
				t.Errorf("%s, subscribed %t: missed is %t", cause, subscribed, missed)
			}
		}
	}
}
