package engine

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

func (l backlogLog) info() proto.GroupInfo {
	l.t.Helper()
	a, err := l.e.Query(proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: "g", Now: l.now.Cluster + group.LossLag})
	if err != nil {
		l.t.Fatal(err)
	}
	decoded, err := proto.DecodeAnswer(proto.AppendAnswer(nil, &a))
	if err != nil || !reflect.DeepEqual(decoded.Groups, a.Groups) {
		l.t.Fatalf("%+v decodes to %+v, %v", a.Groups, decoded.Groups, err)
	}
	return a.Groups[0]
}

func (l backlogLog) lost() string {
	var counts []string
	for why, n := range l.info().Lost.All() {
		if n > 0 {
			counts = append(counts, fmt.Sprint(why, "=", n))
		}
	}
	return strings.Join(counts, " ")
}

func TestCoalescedMessageOutlivesItsHolder(t *testing.T) {
	for name, c := range map[string]struct {
		end  func(l backlogLog, holder proto.Delivery)
		lost string
	}{
		"expired": {func(backlogLog, proto.Delivery) {}, "expired=1"},
		"deleted": {func(l backlogLog, d proto.Delivery) {
			l.do(&proto.StreamDelete{Key: "t", IDs: []proto.StreamID{d.Stream}, Refs: proto.DelRef})
		}, "removed=1"},
		"out of deliveries": {func(l backlogLog, d proto.Delivery) {
			l.settle(proto.Settle{Op: proto.Release}, d)
			ds, _ := l.take(10)
			l.settle(proto.Settle{Op: proto.Release}, ds...)
		}, "max_deliveries=1"},
	} {
		t.Run(name, func(t *testing.T) {
			l := openBacklog(t, feature.Level4, Options{residentSlots: -1}, proto.GroupSettings{MaxDeliveries: 2})
			a := keyedMessage(proto.HeaderConcurrencyKey, "k")
			a.Retention = time.Minute
			l.do(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{a}})
			holder, _ := l.take(1)
			b := l.send(proto.HeaderConcurrencyKey, "k")
			_, got := l.take(10)
			want(t, "while the key is held", got, "")
			want(t, "by ID", l.do(&proto.ReceiveID{Topic: "t", Group: "g", ID: b.ID(0), Visibility: time.Minute}).Code, errs.Coalesced)
			c.end(l, holder[0])
			l.restart()
			l.pass(time.Minute)
			ds, got := l.take(10)
			want(t, "after the holder's end", got, "k1")
			want(t, "its delivery count", ds[0].Count, uint32(1))
			want(t, "lost", l.lost(), c.lost)
		})
	}
}

func TestRedeliveryCoversCoalescedMessages(t *testing.T) {
	l := openBacklog(t, feature.Level4, Options{residentSlots: -1}, proto.GroupSettings{})
	l.send(proto.HeaderConcurrencyKey, "k", "k", "k")
	l.take(10)
	l.pass(2 * time.Minute)
	ds, got := l.take(10)
	want(t, "the redelivery", got, "k0")
	l.restart()
	want(t, "its acknowledgement", fmt.Sprint(l.settle(proto.Settle{Op: proto.Acknowledge}, ds...).Codes), "[ok]")
	want(t, "left", l.counts(), "0 unsettled, 0 in flight, 0 parked")
	want(t, "acknowledged", l.info().Acknowledged, uint64(3))
	want(t, "lost", l.lost(), "")
}

// Nothing is applied between the expiry and the query, and the group starts at level 3 with a backlog.
func TestBacklogWithoutConsumerIsCountedWhenItExpires(t *testing.T) {
	l := openBacklog(t, feature.Level3, Options{scanLimit: 3}, proto.GroupSettings{})
	l.do(&proto.Publish{Topic: "t", Messages: messages(time.Second, "before the upgrade")})
	backlog := l.do(&proto.Publish{Topic: "t", Messages: messages(time.Minute, strings.Split("abcdefgh", "")...)}).Published
	l.settle(proto.Settle{Op: proto.Acknowledge}, l.do(&proto.ReceiveID{Topic: "t", Group: "g", ID: backlog.ID(6), Visibility: time.Second}).Deliveries...)
	l.pass(time.Second)
	want(t, "below level 4", l.lost(), "")
	l.do(&proto.Level{Level: feature.Level4})
	l.do(&proto.Publish{Topic: "t", Messages: messages(time.Hour, "live")})
	l.pass(time.Minute)
	want(t, "lost", l.lost(), "expired=7")
	want(t, "when", l.info().LostAt, l.now.Wall)
	l.do(&proto.Tick{})
	l.restart()
	want(t, "after their blocks are deleted", l.lost(), "expired=7")
	l.do(&proto.StreamTrim{Key: "t", Trim: proto.Trim{By: proto.TrimMaxLen}})
	want(t, "after a trim", l.lost(), "expired=7 removed=1")
}
