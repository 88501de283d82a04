package engine

import (
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
)

func TestRetryOfADeletedEntryGetsItsIDFromLevel5(t *testing.T) {
	for kept, l := range map[bool]*leaderLog{false: openLeaderLog(t), true: openLevel5Log(t)} {
		add := &proto.StreamAdd{Key: "s", Token: "once", Fields: fieldsOf("f", "v")}
		id := l.do(add).Published.Stream
		l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{id}})
		for range 2 {
			l.pass(time.Second)
			want(t, "the retry has the first ID", l.do(add).Published.Stream == id, kept)
			l.checkpoint()
			l.restart()
		}
	}
}

// addPending adds the entries 1-0 to n-0 to stream s, and delivers them to group g.
func addPending(l *leaderLog, n uint64) (ids []proto.StreamID) {
	x := &proto.Exec{Ops: []proto.ExecOp{{Command: &proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g", Create: true}}}}
	for i := range n {
		ids = append(ids, sid(i+1, 0))
		x.Ops = append(x.Ops, proto.ExecOp{Command: &proto.StreamAdd{Key: "s", By: proto.AddExplicit, ID: ids[i], Fields: fieldsOf("f", "v")}})
	}
	l.do(x)
	l.do(&proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "s", New: true}}})
	return ids
}

func TestClaimTakesTheLongestIdleFirst(t *testing.T) {
	l := openLevel5Log(t)
	queue := addPending(l, 2000)
	slices.Reverse(queue)
	for ids := range slices.Chunk(queue, 300) {
		l.pass(time.Second)
		l.do(&proto.StreamClaim{Key: "s", Group: "g", Consumer: "c", IDs: ids, Idle: -1, Time: -1, RetryCount: -1, JustID: true})
	}
	claim := &proto.StreamReadGroup{Group: "g", Consumer: "d", Claim: true, Count: 150, Streams: []proto.StreamPosition{{Key: "s", New: true}}}
	for round := range 30 {
		l.pass(time.Second)
		if round == 15 {
			l.checkpoint()
			l.restart()
		}
		released := []proto.StreamID{queue[1500]}
		l.do(&proto.StreamNack{Key: "s", Group: "g", Mode: proto.NackMode(round % 3), IDs: released, RetryCount: -1})
		queue = slices.Concat(released, queue[:1500], queue[1501:])
		got := l.do(claim).Stream.Reads[0].Entries
		if !slices.EqualFunc(got, queue[:150], func(e proto.StreamEntry, id proto.StreamID) bool { return e.ID == id }) {
			t.Fatalf("round %d: claimed %v, %v, ...; want %v", round, got[0].ID, got[1].ID, queue[:2])
		}
		queue = slices.Concat(queue[150:], queue[:150])
	}
}

func TestAddTrimsAcknowledgedEntriesBehindPendingOnesFromLevel5(t *testing.T) {
	for length, l := range map[uint64]*leaderLog{12_001: openLeaderLog(t), 11_500: openLevel5Log(t)} {
		l.do(&proto.StreamAck{Key: "s", Group: "g", IDs: addPending(l, 12_000)[11_000:]})
		l.do(&proto.StreamAdd{Key: "s", Fields: fieldsOf("f", "v"), Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 11_500, Refs: proto.Acked}})
		want(t, "the length", l.ask(proto.Query{Kind: proto.QueryStreamLen, Topic: "s"}).Count, length)
	}
}
