package engine

import (
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// TestSeekOverExpiredIDs: XSETID may put a stream's last ID behind those that have expired. Where a group begins then does not
// depend on whether their blocks are still stored, which a node that made a checkpoint and was restarted does not have.
func TestSeekOverExpiredIDs(t *testing.T) {
	receive := func(restarted bool) errs.Code {
		l := openTest(t, Options{})
		defer func() { l.close() }()
		add := func(ms uint64, retention time.Duration) proto.Published {
			return l.apply(&proto.StreamAdd{Key: "t", By: proto.AddExplicit, ID: proto.StreamID{Ms: ms}, Fields: fieldsOf("a", "b"), Retention: retention})[0].Published
		}
		add(100, 0)
		for ms := range uint64(20) {
			add(200+ms, time.Minute)
		}
		l.pass(2 * time.Minute)
		if r := l.apply(&proto.StreamSetID{Key: "t", ID: proto.StreamID{Ms: 100}, EntriesAdded: -1}); r[0].Code != errs.OK {
			t.Fatal(r[0].Code)
		}
		first := add(101, 0)
		add(102, 0)
		if restarted {
			l.checkpoint()
			l.close()
			l.open()
		}
		l.apply(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Seek: true, Start: proto.Start{Kind: proto.StartID, ID: proto.StreamID{Ms: 150}}})
		return l.apply(&proto.ReceiveID{Topic: "t", Group: "g", ID: first.ID(0), Visibility: time.Minute})[0].Code
	}
	if a, b := receive(false), receive(true); a != b || a != errs.AlreadyAcknowledged {
		t.Errorf("an entry behind which the group begins is %v, on a node that was restarted %v", a, b)
	}
}

// TestNotesFillTheirRoom: a note that time has ended leaves its room to others, also on a node that was restarted.
func TestNotesFillTheirRoom(t *testing.T) {
	l := openTest(t, Options{})
	defer func() { l.close() }()
	l.apply(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 2, Park: settings.On}})
	const each, most = 100, limits.ReasonsPerGroupBytesMax / limits.ReasonBytesMax
	bodies := make([]string, each)
	give := func(visibility time.Duration) *proto.Settle {
		r := l.apply(&proto.Receive{Topic: "t", Group: "g", Max: each, Visibility: visibility})
		c := &proto.Settle{Topic: "t", Group: "g", Op: proto.Release, Reason: strings.Repeat("e", limits.ReasonBytesMax)}
		for _, d := range r[0].Deliveries {
			c.Receipts = append(c.Receipts, d.Receipt)
		}
		return c
	}
	l.apply(&proto.Publish{Topic: "t", Messages: messages(0, bodies...)})
	l.apply(give(time.Minute))
	give(time.Minute)
	for range (store.ChunkMask + 1) / each { // what follows is in other chunks
		l.apply(&proto.Publish{Topic: "t", Messages: messages(0, bodies...)})
		give(time.Hour)
	}
	l.checkpoint()
	l.pass(2 * time.Minute) // the last leases of the first ones run out
	for range most/each + 1 {
		l.apply(&proto.Publish{Topic: "t", Messages: messages(0, bodies...)})
		c := give(time.Minute)
		c.Visibility = time.Hour
		l.apply(c)
	}
	l.checkpoint()
	_, before := l.e.StateHash()
	l.close()
	l.open()
	if _, after := l.e.StateHash(); after != before {
		t.Error("the state is another after a restart")
	}
}

// TestRewindAfterLastLease: a message that the group gave up by time is given again from a cursor that is moved back before it, whether
// anybody had noticed that its last lease was over or not.
func TestRewindAfterLastLease(t *testing.T) {
	receive := func(noticed bool) int {
		l := openTest(t, Options{})
		defer l.close()
		l.apply(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1}})
		l.apply(&proto.Publish{Topic: "t", Messages: messages(0, "m")})
		c := &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Second}
		l.apply(c)
		l.pass(time.Second)
		if noticed {
			l.apply(c)
		} else {
			l.apply(&proto.Receive{Topic: "other", Group: "g", Max: 1, Visibility: time.Second})
		}
		l.apply(&proto.StreamGroup{Op: proto.GroupSetID, Key: "t", Group: "g", EntriesRead: -1})
		return len(l.apply(c)[0].Deliveries)
	}
	if a, b := receive(true), receive(false); a != 1 || b != 1 {
		t.Errorf("%d messages where the end was noticed, %d where it was not", a, b)
	}
}
