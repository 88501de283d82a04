package engine

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/commands/stream"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

func readAs(consumer string, count uint64) *proto.StreamReadGroup {
	return &proto.StreamReadGroup{Group: "g", Consumer: consumer, Count: count, Streams: []proto.StreamPosition{{Key: "t", New: true}}}
}

// openPending delivers 4,000 entries to consumers "a" and "b" in turns, and returns those of "b". Every chunk has both.
func openPending(t *testing.T, level uint32, o Options) (l backlogLog, ofB []proto.StreamID) {
	l = openBacklog(t, level, o, proto.GroupSettings{MaxDeliveries: 5, Park: settings.On})
	l.publishKeys(4000, "")
	for range 250 {
		for _, e := range l.apply(readAs("a", 12), readAs("b", 4))[1].Stream.Reads[0].Entries {
			ofB = append(ofB, e.ID)
		}
	}
	return l, ofB
}

// step applies a command, which must not read much.
func (l backlogLog) step(c proto.Command) (r proto.Result) {
	l.t.Helper()
	if reads := l.rowsRead(func() { r = l.do(c) }); reads > stepReadsMax {
		l.t.Fatalf("%T read %d rows", c, reads)
	}
	return r
}

func TestConsumerIsDeletedInTheSameStepsOnEveryReplica(t *testing.T) {
	resident := smallChunks
	resident.residentSlots = 1 << 20
	l, _ := openPending(t, feature.Level8, smallChunks)
	other, _ := openPending(t, feature.Level8, resident)
	del := &proto.StreamGroup{Op: proto.GroupDelConsumer, Key: "t", Group: "g", Consumer: "a", OneStep: true}
	dropped := int64(0)
	for more := true; more; {
		r := l.step(del)
		want(t, "dropped by a replica that evicts nothing", other.do(del).Count, r.Count)
		dropped, more = dropped+r.Count, r.Next != 0
	}
	want(t, "dropped, consumers and losses", fmt.Sprint(dropped, l.backlogGroup().Consumers.Len(), " ", l.lost()), "3000 1 skipped=3000")
	want(t, "at level 7", openBacklog(t, feature.Level7, Options{}, proto.GroupSettings{}).apply(del)[0].Code, errs.BadRequest)
}

func TestTrimDropsReferencesAmongDeletedEntriesUnread(t *testing.T) {
	// Only the first four chunks keep their references to entries that were deleted before.
	for refs, left := range map[proto.RefPolicy]int{proto.DelRef: 0, proto.KeepRef: 16} {
		l, ofB := openPending(t, feature.Level8, smallChunks)
		l.do(&proto.StreamDelete{Key: "t", IDs: ofB, Refs: refs})
		want(t, "trimmed", l.step(&proto.StreamTrim{Key: "t", Trim: proto.Trim{By: proto.TrimMaxLen, Refs: proto.DelRef}}).Count, 3000)
		if n := l.backlogGroup().Unacked.Held(); n < left || n > left+4 {
			t.Errorf("%d entries are pending, want about %d", n, left)
		}
	}
}

func TestFullGroupDropsTrimmedReferencesInSteps(t *testing.T) {
	l, ofB := openPending(t, feature.Level8, smallChunks)
	l.do(&proto.StreamNack{Key: "t", Group: "g", IDs: ofB, Mode: proto.NackFatal, RetryCount: -1})
	l.e.shard.Groups.UnackedMax = 3000
	if most := l.mostReadsOf(&proto.StreamTrim{Key: "t", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 8}}); most > stepReadsMax {
		t.Errorf("a step read %d rows", most)
	}
	want(t, "pending entries and dead letters", fmt.Sprint(l.backlogGroup().Unacked.Held(), l.backlogGroup().Unacked.DeadLetters()), "4 1000")
}

func TestReadFindsARetryBehindManyTrimmedOnes(t *testing.T) {
	resident := smallChunks
	resident.residentSlots = 1 << 20
	var hashes []uint64
	for _, o := range []Options{smallChunks, resident} {
		l := openBacklog(t, feature.Level8, o, proto.GroupSettings{})
		for range 4 {
			l.fail(1000, time.Hour, time.Minute)
		}
		l.do(&proto.StreamTrim{Key: "t", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 1}})
		l.pass(time.Minute)
		if r := l.step(readAs("a", 1)); r.Stream == nil {
			t.Fatal("the read is empty")
		}
		want(t, "left", l.backlogGroup().Unacked.Held(), 1)
		_, hash := l.e.StateHash()
		hashes = append(hashes, hash)
	}
	want(t, "the hash without evictions", hashes[1], hashes[0])
}

func TestClaimingReadSkipsRecentDeliveries(t *testing.T) {
	l, _ := openPending(t, feature.Level8, smallChunks)
	read := readAs("c", 10)
	read.Claim, read.ClaimIdle = true, 60_000
	want(t, "claimed", l.step(read).Stream, nil)
	l.pass(time.Minute)
	want(t, "claimed later", len(l.do(read).Stream.Reads[0].Entries), 10)
}

func TestHoldLeavesARestoreToItsSteps(t *testing.T) {
	l := openBacklog(t, feature.Level8, smallChunks, proto.GroupSettings{})
	setAside(l)
	p := proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Retention: time.Hour, Deployment: "old"}}}
	r := l.step(&proto.Hold{Topic: "t", Group: "g", Visibility: time.Minute, Publish: &p})
	want(t, "the hold", r.Codes[0], errs.Paused)
	want(t, "delivered", len(l.receiveAll("old")), 2001)
}

func TestRestorePrecedesAStreamRead(t *testing.T) {
	l := openBacklog(t, feature.Level8, smallChunks, proto.GroupSettings{})
	setAside(l)
	h, ref := l.e, proto.GroupRef{Topic: "t", Group: "g"}
	if most := l.mostReadsOf(h.Restoration(ref)); most > stepReadsMax {
		t.Errorf("a step read %d rows", most)
	}
	want(t, "a further step", h.Restoration(ref), nil)
	l.step(readAs("a", 1))
	want(t, "the other entries", len(l.do(readAs("a", 0)).Stream.Reads[0].Entries), 3999)
}

func TestSettleFoldsOnlyItsOwnLeases(t *testing.T) {
	var hashes []uint64
	for _, folded := range []bool{false, true} {
		l := openExpiringRetries(t)
		_, receipts := l.fail(3, time.Hour, -1)
		l.do(&proto.Settle{Topic: "t", Group: "g", Op: proto.Extend, Visibility: 10 * time.Minute, Receipts: receipts[:2]})
		l.pass(2 * time.Minute)
		l.apply(&proto.Tick{})
		if folded {
			l.backlogGroup().Fold()
		}
		r := l.apply(&proto.Settle{Topic: "t", Group: "g", Op: proto.Release, Reason: "no", Receipts: receipts[:1]},
			&proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge, Receipts: receipts})
		want(t, "codes", fmt.Sprint(r[1].Codes), fmt.Sprint([]errs.Code{errs.NotInFlight, errs.OK, errs.LeaseExpired}))
		want(t, "all retries are folded", l.backlogGroup().Unacked.DeadLetters() == 70_000, folded)
		_, hash := l.e.StateHash()
		hashes = append(hashes, hash)
	}
	want(t, "hash", hashes[0], hashes[1])
}

// Between the steps, an entry at each end of the list is acknowledged, and another changes its owner.
func TestPendingListInStepsShowsOneInstant(t *testing.T) {
	l, ofB := openPending(t, feature.Level8, smallChunks)
	q := &proto.Query{Kind: proto.QueryPendingRange, Topic: "t", Group: "g", Stream: &proto.StreamQuery{Start: ofB[2], End: proto.StreamIDMax, Count: 3900}}
	describe := func(a proto.Answer, err error) (s []string) {
		for _, e := range a.Stream.Pending.Entries {
			s = append(s, fmt.Sprint(e.ID, e.Consumer, err))
		}
		return s
	}
	var atLastStep []string
	reads, steps := &l.e.shard.Store.RowsRead, 0
	reads.Store(0)
	got := describe(stream.AnswerInSteps(l.e.shard, q, &proto.ReplyBudget{}, func(then func()) {
		steps++
		if reads.Load() > stepReadsMax {
			t.Errorf("step %d read %d rows", steps, reads.Load())
		}
		atLastStep = describe(stream.AnswerStream(l.e.shard, q, &proto.ReplyBudget{}))
		l.pass(time.Millisecond)
		l.apply(&proto.StreamAck{Key: "t", Group: "g", IDs: []proto.StreamID{ofB[2+steps], ofB[900-steps]}},
			&proto.StreamClaim{Key: "t", Group: "g", Consumer: "c", IDs: ofB[40+steps:][:1], Idle: -1, Time: -1, RetryCount: -1})
		then()
		reads.Store(0)
	}))
	if len(got) != 3900 || steps < 5 || !slices.Equal(got, atLastStep) {
		t.Errorf("%d entries in %d steps; equal to those of the last step: %t", len(got), steps, slices.Equal(got, atLastStep))
	}
}

func transactionOf(commands ...proto.Command) *proto.Exec {
	exec := &proto.Exec{}
	for _, c := range commands {
		exec.Ops = append(exec.Ops, proto.ExecOp{Command: c})
	}
	return exec
}

func TestWhichCommandsWaitForALargeGroup(t *testing.T) {
	cleaning, _ := openPending(t, feature.Level8, smallChunks)
	cleaning.do(&proto.GroupSet{Topic: "t", Group: "small", Create: true})
	cleaning.beginReplay(0)
	cleaning.checkpoint()
	cleaning.close()
	cleaning.open()
	overdue := openBacklog(t, feature.Level8, Options{scanLimit: 400}, proto.GroupSettings{})
	overdue.do(&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{DropAcknowledged: true}})
	overdue.fail(1000, time.Hour, -1)
	overdue.pass(time.Minute)
	for waits, commands := range map[[2]bool][]proto.Command{
		{true, true}: {
			readAs("a", 1),
			&proto.StreamReadGroup{Group: "g", Streams: []proto.StreamPosition{{Key: "other"}, {Key: "t"}}},
			&proto.Receive{Topic: "t", Group: "g"},
			&proto.StreamClaim{Key: "t", Group: "g"},
			&proto.StreamClaim{Key: "t", Group: "g", JustID: true, MinIdle: 1},
			&proto.StreamGroup{Op: proto.GroupSetID, Key: "t", Group: "g"},
			&proto.Parked{Topic: "t", Group: "g"},
			&proto.Purge{Topic: "t"},
		},
		{false, true}: {&proto.StreamTrim{Key: "t"}, &proto.Publish{Topic: "t"}},
		{false, false}: {
			&proto.StreamClaim{Key: "t", Group: "small"},
			&proto.StreamClaim{Key: "other", Group: "g", Consumer: "t"},
			&proto.StreamClaim{Key: "t", Group: "g", JustID: true},
			&proto.StreamAck{Key: "t", Group: "g"},
			&proto.StreamNack{Key: "t", Group: "g"},
			&proto.Settle{Topic: "t", Group: "g", Op: proto.Extend},
			&proto.StreamGroup{Op: proto.GroupDestroy, Key: "t", Group: "g"},
			&proto.TopicDelete{Topic: "t"},
			transactionOf(readAs("a", 1)),
		},
	} {
		for _, c := range commands {
			want(t, fmt.Sprintf("%T %+[1]v waits for a cleanup and a fold", c), [2]bool{cleaning.mustWait(c), overdue.mustWait(c)}, waits)
		}
	}
}
