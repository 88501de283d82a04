package engine

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// job applies an operation to messages, and returns their codes.
func (l backlogLog) job(op proto.JobOp, ids ...proto.MessageID) string {
	r := l.do(&proto.Job{Topic: "t", Group: "g", Op: op, IDs: ids})
	if r.Code != errs.OK {
		return r.Code.String()
	}
	return strings.Trim(fmt.Sprint(r.Codes), "[]")
}

func firstID(p proto.Published) proto.MessageID { return p.ID(0) }

func (l backlogLog) jobCounts() string {
	g := l.info()
	return fmt.Sprintf("ready=%d leased=%d waiting=%d dead=%d acknowledged=%d lost=%d cancelled=%d",
		g.Ready, g.Inflight, g.Unsettled-g.Inflight, g.Parked, g.Acknowledged, g.Lost.Total(), g.Lost.Cancelled())
}

func (l backlogLog) listed(state proto.MessageState) string {
	l.t.Helper()
	a, err := l.e.Query(proto.Query{Kind: proto.QueryBrowse, Topic: "t", Group: "g", Max: 10, Now: l.now.Cluster, Filter: proto.MessageFilter{State: state}})
	if err != nil {
		l.t.Fatal(err)
	}
	return keysAndOffsets(a.Messages)
}

// eachResidency runs a test with the group's chunks in memory, and with all of them evicted.
func eachResidency(t *testing.T, s proto.GroupSettings, test func(t *testing.T, l backlogLog)) {
	for _, slots := range []int{0, -1} {
		t.Run(fmt.Sprint("slots=", slots), func(t *testing.T) { test(t, openBacklog(t, feature.Level10, Options{residentSlots: slots}, s)) })
	}
}

func TestCancelInEveryState(t *testing.T) {
	eachResidency(t, proto.GroupSettings{}, func(t *testing.T, l backlogLog) {
		sent := l.send(proto.HeaderKey, "done", "dead", "waiting", "running", "other", "ready")
		ds, _ := l.take(4)
		l.settle(proto.Settle{Op: proto.Acknowledge}, ds[0])
		l.settle(proto.Settle{Op: proto.Reject}, ds[1])
		l.settle(proto.Settle{Op: proto.Release, Visibility: time.Minute}, ds[2])
		delayed := firstID(l.do(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Delay: 2 * time.Hour, Retention: 3 * time.Hour}}}).Published)
		ids := []proto.MessageID{sent.ID(0), sent.ID(1), sent.ID(2), sent.ID(3), sent.ID(5), delayed}

		before := l.jobCounts()
		dry := l.do(&proto.Job{Topic: "t", Group: "g", Op: proto.CancelJob, IDs: ids, DryRun: true})
		want(t, "counts after a dry run", l.jobCounts(), before)
		codes := l.job(proto.CancelJob, ids...)
		want(t, "codes", codes, "already_acknowledged ok ok ok ok not_yet_visible")
		want(t, "codes of the dry run", fmt.Sprint(dry.Codes), "["+codes+"]")
		l.restart()
		want(t, "states", l.outcomes(ids...), "acknowledged cancelled cancelled cancelled cancelled delayed")
		want(t, "listed", l.listed(proto.StateCancelled), "dead1 waiting2 running3 ready5")
		want(t, "counts", l.jobCounts(), "ready=1 leased=1 waiting=0 dead=0 acknowledged=1 lost=0 cancelled=4")
		want(t, "a second cancellation", l.job(proto.CancelJob, ids[3], ids[4]), "already_acknowledged already_acknowledged")

		l.pass(10 * time.Minute)
		_, got := l.take(10)
		want(t, "deliveries", got, "other4")
		want(t, "counts after the lease", l.jobCounts(), "ready=0 leased=1 waiting=0 dead=0 acknowledged=1 lost=0 cancelled=4")
	})
}

func TestCancelledLeaseBlocksItsKeyUntilItEnds(t *testing.T) {
	ends := map[string]func(backlogLog, proto.Delivery){"lease end": func(l backlogLog, _ proto.Delivery) { l.pass(time.Minute) }}
	for _, op := range []proto.SettleOp{proto.Acknowledge, proto.Release, proto.Reject, proto.HandOff, proto.TakeBack, proto.Snooze} {
		ends[fmt.Sprint("operation ", op)] = func(l backlogLog, d proto.Delivery) {
			want(l.t, "result", l.settle(proto.Settle{Op: op}, d).Codes[0], errs.OK)
		}
	}
	for name, end := range ends {
		t.Run(name, func(t *testing.T) {
			eachResidency(t, proto.GroupSettings{Ordered: true}, func(t *testing.T, l backlogLog) {
				sent := l.send(proto.HeaderKey, "a", "a", "a")
				ds, _ := l.take(10)
				want(t, "codes", l.job(proto.CancelJob, sent.ID(0), sent.ID(1)), "ok ok")
				l.restart()
				want(t, "renewal", l.settle(proto.Settle{Op: proto.Extend, Visibility: 10 * time.Minute}, ds...).Codes[0], errs.Cancelled)
				_, got := l.take(10)
				want(t, "deliveries during the lease", got, "")
				end(l, ds[0])
				_, got = l.take(10)
				want(t, "deliveries after it", got, "a2")
				want(t, "counts", l.jobCounts(), "ready=0 leased=1 waiting=0 dead=0 acknowledged=0 lost=0 cancelled=2")
			})
		})
	}
}

func TestRetryNow(t *testing.T) {
	eachResidency(t, proto.GroupSettings{}, func(t *testing.T, l backlogLog) {
		sent := l.send(proto.HeaderKey, "done", "dead", "waiting", "running")
		ds, _ := l.take(4)
		l.settle(proto.Settle{Op: proto.Acknowledge}, ds[0])
		l.settle(proto.Settle{Op: proto.Reject}, ds[1])
		l.settle(proto.Settle{Op: proto.Release, Visibility: 30 * time.Minute}, ds[2])
		want(t, "a retry is due", l.info().RetryDue, false)
		want(t, "codes", l.job(proto.RetryJob, sent.ID(0), sent.ID(1), sent.ID(2), sent.ID(3)), "already_acknowledged ok ok leased_elsewhere")
		l.restart()
		want(t, "counts", l.jobCounts(), "ready=2 leased=1 waiting=0 dead=0 acknowledged=1 lost=0 cancelled=0")
		_, got := l.take(10)
		want(t, "deliveries", got, "dead1 waiting2")
	})
}

func TestRedriveStartsTheBackoffAgain(t *testing.T) {
	for level, wanted := range map[uint32]string{feature.Level9: "41 0 ", feature.Level10: "41 1 0"} {
		l := openBacklog(t, level, Options{}, proto.GroupSettings{MaxDeliveries: 40, Park: settings.On})
		l.do(&proto.Publish{Topic: "t", Messages: messages(24*time.Hour, "")})
		for range 40 {
			ds, _ := l.take(1)
			l.settle(proto.Settle{Op: proto.Release}, ds...)
			l.pass(15 * time.Minute)
		}
		want(t, "redriven", l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 1}).Count, 1)
		l.restart()
		ds, _ := l.take(1)
		r, _ := proto.DecodeResult(proto.AppendResult(nil, &proto.Result{Deliveries: ds}))
		l.settle(proto.Settle{Op: proto.Release}, ds...)
		l.restart()
		_, next := l.take(1)
		want(t, "count, attempt and the next delivery", fmt.Sprint(r.Deliveries[0].Count, r.Deliveries[0].Attempt, " "+next), wanted)
	}
}

func TestRedrivenMessageHasOneState(t *testing.T) {
	eachResidency(t, proto.GroupSettings{Park: settings.On}, func(t *testing.T, l backlogLog) {
		id := firstID(l.send(proto.HeaderKey, "a"))
		ds, _ := l.take(1)
		l.settle(proto.Settle{Op: proto.Reject}, ds...)
		l.elapse(48 * time.Hour)
		l.restart()
		check := func(state proto.MessageState, counts string, due bool) {
			t.Helper()
			want(t, "timeline", l.outcomes(id), state.String())
			want(t, "lists", l.listed(state)+" "+l.listed(proto.StateAny), "a0 a0")
			want(t, "counts", l.jobCounts(), counts+" dead=0 acknowledged=0 lost=0 cancelled=0")
			want(t, "a retry is due", l.info().RetryDue, due)
			totals := l.e.Totals()
			want(t, "totals", fmt.Sprintf("ready=%d leased=%d waiting=%d", totals.Ready, totals.Inflight, totals.Waiting), counts)
		}
		l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 1})
		check(proto.StateReady, "ready=1 leased=0 waiting=0", true)
		ds, _ = l.take(1)
		check(proto.StateLeased, "ready=0 leased=1 waiting=0", false)
		l.settle(proto.Settle{Op: proto.Release, Visibility: time.Second}, ds...)
		check(proto.StateWaiting, "ready=0 leased=0 waiting=1", false)
		l.pass(time.Second)
		check(proto.StateReady, "ready=0 leased=0 waiting=1", true) // a retry that is due still counts as a retry
	})
}

func TestSnoozeUsesNoDelivery(t *testing.T) {
	l := openBacklog(t, feature.Level10, Options{}, proto.GroupSettings{MaxDeliveries: 1})
	id := firstID(l.do(&proto.Publish{Topic: "t", Messages: messages(24*time.Hour, "a")}).Published)
	for n := range limits.HandoffsMax + 2 {
		ds, _ := l.take(1)
		if len(ds) != 1 || ds[0].Count-uint32(ds[0].Handoffs) != 1 {
			t.Fatalf("after %d snoozes: %+v", n, ds)
		}
		l.settle(proto.Settle{Op: proto.Snooze, Visibility: time.Second}, ds...)
		if n == 0 {
			want(t, "delivery during the snooze", l.receive(), "ok")
		}
		l.pass(time.Second)
	}
	ds, _ := l.take(1)
	l.settle(proto.Settle{Op: proto.Snooze, Visibility: 24 * time.Hour}, ds...)
	want(t, "a snooze beyond the expiry", l.outcomes(id), "parked:expired:the retention was too short for another delivery")
}

func TestFirstErrorIsKept(t *testing.T) {
	for _, c := range []struct {
		level  uint32
		errors []string // the empty string lets the lease expire
		want   string
	}{
		{feature.Level10, []string{"a", "b", "c"}, "a/c"},
		{feature.Level10, []string{"a", "a", "a"}, "/a"},
		{feature.Level10, []string{"a", "b", "a"}, "/a"},
		{feature.Level10, []string{"", "a", ""}, "a/the lease ran out"},
		{feature.Level10, []string{"a", "b", ""}, "a/the lease ran out"},
		{feature.Level9, []string{"a", "b", "c"}, "/c"},
	} {
		l := openBacklog(t, c.level, Options{}, proto.GroupSettings{MaxDeliveries: 3, Park: settings.On})
		id := firstID(l.send(proto.HeaderKey, "a"))
		for _, text := range c.errors {
			l.restart()
			if ds, _ := l.take(1); text != "" {
				l.settle(proto.Settle{Op: proto.Release, Reason: text}, ds...)
			}
			l.pass(time.Minute)
		}
		for range 2 { // before and after folding
			a, _ := l.e.Query(proto.Query{Kind: proto.QueryTimeline, Topic: "t", ID: id, Now: l.now.Cluster})
			a.Parked = l.answer(proto.QueryParked).Parked
			a, err := proto.DecodeAnswer(proto.AppendAnswer(nil, &a))
			want(t, "decoding", err, nil)
			want(t, fmt.Sprint("timeline of ", c), a.Timeline.Groups[0].FirstError+"/"+a.Timeline.Groups[0].Error, c.want)
			want(t, fmt.Sprint("dead letter of ", c), a.Parked[0].FirstError+"/"+a.Parked[0].Error, c.want)
			l.receive()
			l.restart()
		}
	}
}

func TestTimelineKeepsActionsAndErrors(t *testing.T) {
	for _, c := range []struct {
		level       uint32
		steps, want string
	}{
		{feature.Level11, "cancel", "cancelled 0 / ended"},
		{feature.Level11, "a cancel", "cancelled 1 /a ended"},
		{feature.Level11, "a b cancel", "cancelled 2 a/b ended"},
		{feature.Level11, "a cancel retry", "ready 0 /"},
		{feature.Level11, "a b drop", "lost 2 a/b ended"},
		{feature.Level11, "a lapse redrive", "ready 2 a/the lease ran out redriven"},
		{feature.Level11, "a b redrive c d", "parked 4 a/d redriven"},
		{feature.Level11, "a b redrive c ack", "acknowledged 4 a/c redriven"},
		{feature.Level11, "a b redrive c d drop", "lost 4 a/d redriven ended"},
		{feature.Level10, "a b redrive c d drop", "lost 0 /"}, // a node of 0.12.0 could not decode the times
	} {
		l := openBacklog(t, c.level, Options{}, proto.GroupSettings{MaxDeliveries: 2, Park: settings.On})
		id := firstID(l.send(proto.HeaderKey, "a"))
		for step := range strings.FieldsSeq(c.steps) {
			switch step {
			case "cancel":
				l.job(proto.CancelJob, id)
			case "retry":
				l.job(proto.RestoreJob, id)
			case "drop":
				l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Drop, Max: 1})
			case "redrive":
				l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 1})
			case "lapse":
				l.take(1)
			case "ack":
				ds, _ := l.take(1)
				l.settle(proto.Settle{Op: proto.Acknowledge}, ds...)
			default:
				ds, _ := l.take(1)
				l.settle(proto.Settle{Op: proto.Release, Reason: step}, ds...)
			}
			l.pass(time.Minute)
		}
		a, _ := l.e.Query(proto.Query{Kind: proto.QueryTimeline, Topic: "t", ID: id, Now: l.now.Cluster})
		a, err := proto.DecodeAnswer(proto.AppendAnswer(nil, &a))
		want(t, "decoding", err, nil)
		g := a.Timeline.Groups[0]
		got := fmt.Sprint(g.State, " ", g.Count, " ", g.FirstError, "/", g.Error)
		if g.RedrivenAt != 0 {
			got += " redriven"
		}
		if g.EndedAt != 0 {
			got += " ended"
			want(t, "the time of the last step", g.EndedAt, l.now.Wall-time.Minute.Milliseconds())
		}
		want(t, c.steps, got, c.want)
	}
}

func TestJobOperationsNeedLevel10(t *testing.T) {
	l := openBacklog(t, feature.Level9, Options{}, proto.GroupSettings{})
	id := firstID(l.send(proto.HeaderKey, "a"))
	ds, _ := l.take(1)
	want(t, "cancel", l.job(proto.CancelJob, id), "bad_request")
	want(t, "snooze", l.settle(proto.Settle{Op: proto.Snooze}, ds...).Code, errs.BadRequest)
}

// openTopics creates n topics with a message each, and returns the IDs.
func openTopics(t testing.TB, n int) (*testLog, []proto.MessageID) {
	l := openTest(t, Options{})
	t.Cleanup(l.close)
	l.apply(&proto.Init{ClusterID: "c", Level: feature.Max})
	var ids []proto.MessageID
	for len(ids) < n {
		var publishes []proto.Command
		for i := range min(100, n-len(ids)) {
			publishes = append(publishes, &proto.Publish{Topic: strconv.Itoa(len(ids) + i), Messages: messages(time.Hour, "x")})
		}
		for _, r := range l.apply(publishes...) {
			ids = append(ids, r.Published.ID(0))
		}
	}
	return l, ids
}

func (l *testLog) topicOf(id proto.MessageID) string {
	for q := (proto.Query{Kind: proto.QueryLocate, ID: id, Now: l.now.Cluster}); ; {
		a, err := l.e.Query(q)
		switch {
		case err != nil:
			l.t.Fatal(err)
		case len(a.Topics) > 0:
			return a.Topics[0].Name
		case a.Next == 0:
			return "none"
		}
		q.From = a.Next
	}
}

func TestLocate(t *testing.T) {
	l, ids := openTopics(t, 4200)
	for _, i := range []int{0, 1, 4095, 4096, 4199} {
		want(t, "topic", l.topicOf(ids[i]), strconv.Itoa(i))
	}
	delayed := firstID(l.do(&proto.Publish{Topic: "7", Messages: []proto.NewMessage{{Delay: 2 * time.Hour, Retention: 3 * time.Hour}}}).Published)
	l.pass(time.Hour)
	want(t, "topic of a delayed message", l.topicOf(delayed), "7")
	want(t, "topic of an expired message", l.topicOf(ids[0]), "none")
}

func BenchmarkLocate(b *testing.B) {
	for _, n := range []int{100, 10_000, 100_000} {
		b.Run(fmt.Sprint("topics=", n), func(b *testing.B) {
			l, ids := openTopics(b, n)
			l.checkpoint()
			for b.Loop() {
				l.topicOf(ids[n-1])
			}
		})
	}
}

// Two requests retry one cancelled message, and both have seen it cancelled before either restores it.
func TestConcurrentRetriesRestoreOnce(t *testing.T) {
	for _, others := range []int{0, 5, 100} {
		l := openBacklog(t, feature.Level11, Options{}, proto.GroupSettings{})
		published := l.do(copiesOf(others+2, unnamed)).Published
		var restores []*proto.Job
		for i := range others + 2 {
			l.job(proto.CancelJob, published.ID(i))
			restores = append(restores, l.restoreOf(published.ID(i)))
		}
		restore := func(c *proto.Job) errs.Code { return l.do(c).Codes[0] }
		want(t, "the first", restore(restores[0]), errs.OK)
		ds, _ := l.take(1)
		l.settle(proto.Settle{Op: proto.Acknowledge}, ds...)
		for i := range others {
			want(t, "another message", restore(l.restoreOf(published.ID(i+2))), errs.OK)
		}
		l.restart()
		want(t, "the second", restore(restores[0]), errs.AlreadyAcknowledged)
		want(t, "ready", l.info().Ready, uint64(others))
		want(t, "a slow request for another message succeeds at once", restore(restores[1]) == errs.OK, others < 100)
		want(t, "and when it is repeated", restore(l.restoreOf(published.ID(1))), errs.OK)
	}
}

// restoreOf returns the command with which the server takes back a cancelled message.
func (l *testLog) restoreOf(id proto.MessageID) *proto.Job {
	c := &proto.Job{Topic: "t", Group: "g", Op: proto.RetryJob, IDs: []proto.MessageID{id}, DryRun: true}
	c.Restores = uint64(l.do(c).Count)
	c.Op, c.DryRun = proto.RestoreJob, false
	return c
}
