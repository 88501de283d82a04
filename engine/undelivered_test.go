package engine

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// QueryNewestUndelivered names the last of the first deliveries that a peek lists, whatever was received in or out of order.
func TestNewestUndelivered(t *testing.T) {
	for _, deployed := range []string{"", "blue"} {
		l := openTest(t, Options{FS: vfs.NewMem()})
		defer l.close()
		l.apply(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: feature.Max})
		l.apply(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Hour})
		r := rand.New(rand.NewPCG(3, 4))
		for step := range 300 {
			peek, err := l.e.Query(proto.Query{Kind: proto.QueryPeek, Topic: "t", Group: "g", Deployment: deployed, Max: 100})
			if err != nil || len(peek.Messages) == 100 {
				t.Fatalf("a peek lists %d messages, %v", len(peek.Messages), err)
			}
			var want, got proto.MessageID
			for _, m := range peek.Messages {
				if m.Count == 1 {
					want = m.ID
				}
			}
			a, err := l.e.Query(proto.Query{Kind: proto.QueryNewestUndelivered, Topic: "t", Group: "g", Deployment: deployed})
			if a.Timeline != nil {
				got = a.Timeline.Message.ID
			}
			if err != nil || got != want {
				t.Fatalf("deployment %q, step %d: %v, %v; want %v", deployed, step, got, err, want)
			}
			switch n := r.IntN(4); {
			case n == 0:
				l.apply(&proto.Receive{Topic: "t", Group: "g", Deployment: deployed, Max: 1 + r.IntN(6), Visibility: 5 * time.Second})
			case n == 1 && a.Timeline != nil:
				l.apply(&proto.ReceiveID{Topic: "t", Group: "g", Deployment: deployed, ID: got, Visibility: 5 * time.Second})
			default:
				p := &proto.Publish{Topic: "t"}
				for range 1 + r.IntN(3) {
					p.Messages = append(p.Messages, proto.NewMessage{Retention: 20 * time.Second, Deployment: []string{"", "blue", "green"}[r.IntN(3)], Body: []byte("m")})
				}
				l.apply(p)
			}
			l.pass(time.Second)
		}
	}
}

func TestGroupLimitQuery(t *testing.T) {
	l := openTest(t, Options{FS: vfs.NewMem()})
	defer l.close()
	l.e.shard.Groups.UnackedMax = 2
	l.apply(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: feature.Max})
	l.apply(&proto.Publish{Topic: "t", Messages: make([]proto.NewMessage, 3)})
	for _, full := range []bool{false, true} {
		l.apply(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Hour})
		a, err := l.e.Query(proto.Query{Kind: proto.QueryGroupLimit, Topic: "t", Group: "g"})
		if err != nil || (a.Refusal != nil) != full || full && a.Refusal.Code != errs.UnsettledLimit {
			t.Errorf("at the limit: %t; %+v, %v", full, a.Refusal, err)
		}
	}
}
