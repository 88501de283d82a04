package engine

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/internal/errs"
)

func (l backlogLog) info() GroupInfo {
	l.t.Helper()
	a, err := l.e.Query(Query{Kind: QueryGroup, Topic: "t", Group: "g", Now: l.now.Cluster + group.LossLag})
	if err != nil {
		l.t.Fatal(err)
	}
	decoded, err := DecodeAnswer(AppendAnswer(nil, &a))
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
		end  func(l backlogLog, holder Delivery)
		lost string
	}{
		"expired": {func(backlogLog, Delivery) {}, "expired=1"},
		"deleted": {func(l backlogLog, d Delivery) { l.do(&StreamDelete{Key: "t", IDs: []StreamID{d.Stream}, Refs: DelRef}) }, "removed=1"},
		"out of deliveries": {func(l backlogLog, d Delivery) {
			l.settle(Settle{Op: Release}, d)
			ds, _ := l.take(10)
			l.settle(Settle{Op: Release}, ds...)
		}, "max_deliveries=1"},
	} {
		t.Run(name, func(t *testing.T) {
			l := openBacklog(t, feature.Level4, Options{residentSlots: -1}, GroupSettings{MaxDeliveries: 2})
			a := keyedMessage(HeaderConcurrencyKey, "k")
			a.Retention = time.Minute
			l.do(&Publish{Topic: "t", Messages: []NewMessage{a}})
			holder, _ := l.take(1)
			b := l.send(HeaderConcurrencyKey, "k")
			_, got := l.take(10)
			want(t, "while the key is held", got, "")
			want(t, "by ID", l.do(&ReceiveID{Topic: "t", Group: "g", ID: b.ID(0), Visibility: time.Minute}).Code, errs.Coalesced)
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
	l := openBacklog(t, feature.Level4, Options{residentSlots: -1}, GroupSettings{})
	l.send(HeaderConcurrencyKey, "k", "k", "k")
	l.take(10)
	l.pass(2 * time.Minute)
	ds, got := l.take(10)
	want(t, "the redelivery", got, "k0")
	l.restart()
	want(t, "its acknowledgement", fmt.Sprint(l.settle(Settle{Op: Acknowledge}, ds...).Codes), "[ok]")
	want(t, "left", l.counts(), "0 unsettled, 0 in flight, 0 parked")
	want(t, "acknowledged", l.info().Acknowledged, uint64(3))
	want(t, "lost", l.lost(), "")
}

// Nothing is applied between the expiry and the query, and the group starts at level 3 with a backlog.
func TestBacklogWithoutConsumerIsCountedWhenItExpires(t *testing.T) {
	l := openBacklog(t, feature.Level3, Options{scanLimit: 3}, GroupSettings{})
	l.do(&Publish{Topic: "t", Messages: messages(time.Second, "before the upgrade")})
	backlog := l.do(&Publish{Topic: "t", Messages: messages(time.Minute, strings.Split("abcdefgh", "")...)}).Published
	l.settle(Settle{Op: Acknowledge}, l.do(&ReceiveID{Topic: "t", Group: "g", ID: backlog.ID(6), Visibility: time.Second}).Deliveries...)
	l.pass(time.Second)
	want(t, "below level 4", l.lost(), "")
	l.do(&Level{Level: feature.Level4})
	l.do(&Publish{Topic: "t", Messages: messages(time.Hour, "live")})
	l.pass(time.Minute)
	want(t, "lost", l.lost(), "expired=7")
	want(t, "when", l.info().LostAt, l.now.Wall)
	l.do(&Tick{})
	l.restart()
	want(t, "after their blocks are deleted", l.lost(), "expired=7")
	l.do(&StreamTrim{Key: "t", Trim: Trim{By: TrimMaxLen}})
	want(t, "after a trim", l.lost(), "expired=7 removed=1")
}
