package engine

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// TestQueriesBesideEachOther: several look at one group at once, each at another part of its set, and neither they nor
// what is applied afterwards mistake one part for another.
//
//tier:concurrent
func TestQueriesBesideEachOther(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	const chunks, size = 4, store.ChunkMask + 1
	p := &proto.Publish{Topic: "t"}
	for i := range chunks * size {
		p.Messages = append(p.Messages, proto.NewMessage{Body: fmt.Append(nil, i), Retention: time.Hour})
	}
	first := l.apply(p)[0].Published
	given := l.apply(&proto.Receive{Topic: "t", Group: "g", Max: chunks * size, Visibility: time.Minute})[0].Deliveries
	if len(given) != chunks*size {
		t.Fatalf("%d were given", len(given))
	}
	done := &proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge}
	for i := range chunks {
		done.Receipts = append(done.Receipts, given[i*size+i].Receipt) // another one of each chunk
	}
	l.apply(done)
	var all sync.WaitGroup
	for i := range chunks {
		all.Go(func() {
			for range 200 {
				for k := range chunks {
					a, err := l.e.Query(proto.Query{Kind: proto.QueryTimeline, Topic: "t", ID: first.ID(i*size + k)})
					want := proto.StateLeased
					if k == i {
						want = proto.StateAcknowledged
					}
					if err != nil || a.Timeline.Groups[0].State != want {
						t.Errorf("message %d of chunk %d: %+v, %v; want %v", k, i, a.Timeline, err, want)
						return
					}
				}
			}
		})
	}
	all.Wait()
}

// TestEveryQueryBesideApply runs each kind of query while topics are created and written. The race detector finds a missing lock.
//
//tier:concurrent
func TestEveryQueryBesideApply(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	id := l.apply(&proto.Publish{Topic: "t", Messages: messages(time.Hour, "first")})[0].Published.ID(0)
	receive := &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute}
	l.apply(receive)
	for kind := range proto.QueryKind(128) {
		q := proto.Query{Kind: kind, Topic: "t", Group: "g", Key: "t", ID: id, Max: 10}
		_, alone := l.e.Query(q)
		var reader sync.WaitGroup
		reader.Go(func() {
			for range 50 {
				if _, err := l.e.Query(q); errs.CodeOf(err) != errs.CodeOf(alone) {
					t.Errorf("query kind %d: %v beside writes, but %v alone", kind, err, alone)
					return
				}
			}
		})
		for i := range 5 {
			l.apply(&proto.Publish{Topic: fmt.Sprintf("t-%d-%d", kind, i), Messages: messages(time.Hour, "other")})
			l.apply(&proto.Publish{Topic: "t", Messages: messages(time.Hour, "more")}, receive)
		}
		reader.Wait()
	}
}
