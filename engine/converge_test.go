package engine

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
)

func converged(version uint64, plan seal.Plan, steps ...seal.Step) proto.Command {
	plan.Steps = steps
	return &proto.Seal{Op: seal.Converge, Topic: "t", Epoch: 1, Number: version, Inner: plan.Encode()}
}

func purgeStep(version uint64) seal.Step {
	return seal.Step{Version: version, Destructive: true, Command: (&proto.Purge{Topic: "t"}).AppendTo(nil)}
}

func (l sealLog) stores(want uint64) {
	l.t.Helper()
	a, err := l.e.Query(proto.Query{Kind: proto.QueryTopic, Topic: "t"})
	if err != nil || a.Topics[0].Next-a.Topics[0].First-a.Topics[0].Dead != want {
		l.t.Fatalf("%+v, %v; want %d stored messages", a.Topics, err, want)
	}
}

var servingPlan, fencedPlan = seal.Plan{Mode: seal.Serving}, seal.Plan{Mode: seal.Fenced}

func TestPurgeReachesOnlyWhatWasFenced(t *testing.T) {
	l := openSealLog(t, feature.Level4)
	l.expect(errs.BadRequest, converged(1, servingPlan))
	l.do(&proto.Level{Level: feature.Level5})
	l.expect(errs.OK, converged(1, servingPlan), routed(1, idempotent("a")), converged(2, servingPlan, purgeStep(2)))
	l.stores(1)

	l.do(converged(3, fencedPlan, purgeStep(2)))
	l.survives()
	l.expect(errs.Moved, routed(1, idempotent("b")), routed(1, idempotent("a")), routed(1, &proto.UploadOpen{Topic: "t", Key: "a"}))
	l.do(converged(4, servingPlan, purgeStep(4)))
	l.stores(0)

	// Late copies of both commands, and a fence that is given up, change nothing.
	l.expect(errs.OK, converged(3, fencedPlan), routed(1, idempotent("a")), converged(4, servingPlan, purgeStep(4)),
		converged(5, fencedPlan), converged(6, servingPlan, purgeStep(4)))
	l.stores(1)
	l.do(converged(7, seal.Plan{Mode: seal.Serving, Restored: true}, purgeStep(7)))
	l.stores(0)
}

func TestRouteIsStoredWithItsGroups(t *testing.T) {
	l := openSealLog(t, feature.Level5)
	store := func(topic string, revision, version uint64, groups ...string) proto.Command {
		w := seal.RouteWrite{Route: fmt.Append(nil, version)}
		for _, g := range groups {
			w.Groups = append(w.Groups, seal.GroupWrite{Name: []byte(g[:1]), Value: []byte(g[1:])})
		}
		return &proto.Seal{Op: seal.StoreRoute, Topic: topic, Epoch: revision, Number: version, Inner: w.Encode()}
	}
	has := func(since uint64, want string) {
		t.Helper()
		l.survives()
		a, err := l.e.Query(proto.Query{Kind: proto.QueryDocuments, Table: seal.GroupsTable, Key: "t", From: since})
		got := ""
		for _, d := range a.Documents {
			got += d.Key + string(d.Value)
		}
		if err != nil || got != want {
			t.Fatalf("since %d: %q, %v; want %q", since, got, err, want)
		}
	}
	l.expect(errs.BadRequest, store("t", 0, 1, "a1"))
	l.do(&proto.Level{Level: feature.Level6})
	first := l.do(store("t", 0, 1, "\x001", "b1", "c1")).Revision
	has(0, "t1\x001b1c1")
	l.expect(errs.OK, store("t", first, 2, "b", "c2", "d2"))
	l.expect(errs.Conflict, store("t", first, 3, "e3"), store("t", 0, 3, "e3"))
	has(0, "t2\x001c2d2")
	has(1, "t2c2d2")
	for i := range limits.DocumentTablesMax {
		l.expect(errs.OK, store(fmt.Sprint(i), 0, 1, "a1"))
	}
	l.expect(errs.OK, &proto.Document{Table: "new", Key: "k"}, &proto.Document{Table: seal.RoutesTable, Key: "t", Delete: true})
	has(0, "")
}

func TestLateGroupCountsNoAcknowledgedMessageAsLost(t *testing.T) {
	for level, want := range map[uint32]uint64{feature.Level5: 4, feature.Level6: 1} {
		l := openSealLog(t, level)
		l.expect(errs.OK, &proto.TopicSet{Topic: "t", Create: true, Settings: &proto.TopicSettings{DropAcknowledged: true}})
		for i, retention := range []time.Duration{time.Hour, time.Hour, time.Hour, time.Hour, time.Minute} {
			l.do(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Retention: retention}}})
			if d := l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: 30 * time.Second}).Deliveries[0]; i%4 != 0 {
				l.do(&proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge, Receipts: []proto.Receipt{d.Receipt}})
			}
		}
		l.now.Cluster += 120_000
		for i, start := range []proto.StartKind{proto.StartBeginning, proto.StartID} {
			set := proto.GroupSet{Topic: "t", Group: fmt.Sprint("late", i), Create: true, Start: proto.Start{Kind: start}}
			l.do(converged(uint64(i+1), servingPlan, seal.Step{Version: uint64(i + 1), Command: set.AppendTo(nil), Owed: new(uint64)}))
			if a, err := l.e.Query(proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: set.Group}); err != nil || a.Groups[0].Lost.Total() != want {
				t.Errorf("level %d: %+v, %v; want %d lost", level, a.Groups, err, want)
			}
		}
	}
}

func TestOpenSealOnlyRefusesLateCommands(t *testing.T) {
	l := openSealLog(t, feature.Level5)
	l.expect(errs.OK, converged(1, servingPlan), converged(3, seal.Plan{Mode: seal.Open}), converged(2, fencedPlan))
	l.survives()
	l.expect(errs.KeyChanged, raised(1), sealed(seal.Manage, 1, 9, &proto.TopicDelete{Topic: "t"}))
	l.expect(errs.OK, idempotent(""), &proto.Purge{Topic: "t"}, raised(2))
	l.expect(errs.Moved, idempotent(""), &proto.Purge{Topic: "t"})
}

func TestAcknowledgedMessagesAreDroppedOnlyUnderTheLease(t *testing.T) {
	l := openSealLog(t, feature.Level5)
	l.expect(errs.OK, &proto.TopicSet{Topic: "t", Create: true, Settings: &proto.TopicSettings{DropAcknowledged: true}},
		&proto.GroupSet{Topic: "t", Group: "g", Create: true}, converged(1, servingPlan))
	pass := func() {
		l.do(routed(1, idempotent("")))
		d := l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute}).Deliveries[0]
		l.do(&proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge, Receipts: []proto.Receipt{d.Receipt}})
	}
	_, term := l.e.Applied()
	renew := func(term uint64) {
		l.do(&proto.Seal{Op: seal.Renew, Epoch: term, Number: uint64(l.now.Cluster + 2000)})
	}
	pass()
	renew(term + 1)
	l.stores(1)
	renew(term)
	l.survives()
	pass()
	l.stores(0)
	l.now.Cluster += 2000
	pass()
	l.stores(1)
}

func TestMessagesKeptWithoutTheDropLeaseDoNotFillATopic(t *testing.T) {
	for _, deployment := range []string{"", "d"} {
		for _, level := range []uint32{feature.Level5, feature.Level6} {
			l := openSealLog(t, level)
			l.expect(errs.OK, &proto.TopicSet{Topic: "t", Create: true, Settings: &proto.TopicSettings{DropAcknowledged: true, DepthMax: 3}},
				&proto.GroupSet{Topic: "t", Group: "a", Create: true}, &proto.GroupSet{Topic: "t", Group: "b", Create: true}, converged(1, servingPlan))
			publish := routed(1, &proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Body: []byte("m"), Retention: time.Hour, Deployment: deployment}}})
			receive := func(group string) *proto.Settle {
				d := l.do(&proto.Receive{Topic: "t", Group: group, Deployment: deployment, Max: 1, Visibility: time.Minute}).Deliveries[0]
				return &proto.Settle{Topic: "t", Group: group, Op: proto.Acknowledge, Receipts: []proto.Receipt{d.Receipt}}
			}
			l.expect(errs.OK, publish, publish, publish)
			receive("a") // it stays at the head of the topic
			l.do(receive("b"))
			for range 5 {
				l.do(receive("a"))
				l.expect(errs.TopicFull, publish)
				l.do(receive("b"))
				l.survives()
				if level < feature.Level6 {
					l.expect(errs.TopicFull, publish)
					break
				}
				l.expect(errs.OK, publish)
			}
		}
	}
}

func TestRetryFencesOnlyItsOwnFirstAttempt(t *testing.T) {
	l := openSealLog(t, feature.Level5)
	bar := &proto.Seal{Op: seal.Bar, Topic: "t", Inner: []byte(seal.EncodeKeys([]seal.Key{{Key: "a"}}))}
	l.expect(errs.OK, converged(1, servingPlan), bar, bar)
	l.survives()
	l.expect(errs.Conflict, sealed(seal.PublishFirst, 1, 0, idempotent("b", "a")))
	l.expect(errs.OK, sealed(seal.PublishFirst, 1, 0, idempotent("b")), routed(1, idempotent("a")))
	l.stores(2)
}

func TestOnlyReleasedSealsAreEvicted(t *testing.T) {
	testenv.Integration(t)
	l := openSealLog(t, feature.Level5)
	converge := func(topic, version int, mode seal.Mode) proto.Command {
		plan := seal.Plan{Mode: mode}
		return &proto.Seal{Op: seal.Converge, Topic: fmt.Sprint("t", topic), Epoch: 1, Number: uint64(version), Inner: plan.Encode()}
	}
	var all []proto.Command
	for i := range limits.SealsMax {
		all = append(all, converge(i, 1, seal.Serving))
	}
	for batch := range slices.Chunk(all, 1000) {
		l.apply(batch...)
	}
	l.expect(errs.TooManyTopics, converge(-1, 1, seal.Serving))
	l.expect(errs.OK, converge(7, 2, seal.Released), converge(3, 2, seal.Released))
	l.survives()
	l.expect(errs.OK, converge(-1, 1, seal.Serving))
	l.survives()
	if first, second := l.sealState("t7").Epoch, l.sealState("t3").Epoch; first != 0 || second != 1 {
		t.Fatalf("the released seals have the epochs %d and %d", first, second)
	}
	l.expect(errs.OK, converge(-2, 1, seal.Serving))
	l.expect(errs.TooManyTopics, converge(-3, 1, seal.Serving))
}

func TestCopyIsFencedByTheRevisionOfItsStamp(t *testing.T) {
	l := openSealLog(t, feature.Level5)
	claim := &proto.Document{Table: seal.StampsTable, Key: "tokens", Value: []byte("{}")}
	token := &proto.Document{Table: "tokens", Key: "a", Value: []byte("{}"), IfAbsent: true}
	copied := func(fence uint64) proto.Command {
		return &proto.Seal{Op: seal.Copy, Topic: "tokens", Number: fence, Inner: token.AppendTo(nil)}
	}
	overtaken, current := l.do(claim).Revision, l.do(claim).Revision
	l.expect(errs.Conflict, copied(overtaken))
	l.expect(errs.OK, copied(current))
	l.expect(errs.Conflict, token)
	l.survives()
}
