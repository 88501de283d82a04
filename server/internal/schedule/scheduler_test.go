package schedule

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/backup"
	"tercet.dev/tercet/server/push"
	"tercet.dev/tercet/server/wire"
)

func TestConsumersSeeEachTick(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.run()
	pushed := make(chan http.Header, 16)
	endpoint := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) {
		if err := r.Acknowledge(context.WithoutCancel(q.Context()), "jobs", "web", q.Header.Get("ce-vqsreceipthandle")); err != nil && t.Context().Err() == nil {
			t.Error(err)
		}
		pushed <- q.Header
	}))
	t.Cleanup(endpoint.Close)
	pusher, err := push.New(push.Options{Backend: r.node.Node, Allow: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}})
	r.check(err)
	pusher.Start()
	t.Cleanup(pusher.Close)
	_, c := r.serve(server.Options{Extensions: []server.Extension{pusher.Extension()}}, "")
	_, err = c.CreateSubscription(t.Context(), wire.Subscription{Topic: "jobs", ConsumerGroup: "web", URL: endpoint.URL}, false)
	r.check(err)

	s := r.put("report", wire.ScheduleSpec{Topic: "jobs", Timezone: "Europe/Berlin", Body: new(`{"a":"<ü>"}`), Headers: map[string]string{"X-Team": "ops"}, MessageKey: "k"})
	if want := []string{day + "02:00:00+01:00", day + "03:00:00+01:00", day + "04:00:00+01:00"}; !slices.Equal(s.Next, want) || s.Change != "created" {
		t.Errorf("%s with %q, want %q", s.Change, s.Next, want)
	}
	r.check(c.AdvanceClock(t.Context(), 3*time.Hour))
	r.expect("jobs", "01 02 03")

	batch, err := r.Receive(t.Context(), "jobs", "poll", api.ReceiveOptions{Max: 10, Visibility: time.Minute})
	r.check(err)
	polled, err := batch.All()
	if err != nil || len(polled) != 3 {
		t.Fatalf("received %d messages, %v", len(polled), err)
	}
	var pushedDues []string
	for i, m := range polled {
		if h := m.Header; h.Get(wire.HeaderScheduleDue) != fmt.Sprintf("%s0%d:00:00Z", day, i+1) || h.Get(wire.HeaderSchedule) != "report" ||
			h.Get("X-Team") != "ops" || h.Get(wire.HeaderKey) != "k" || string(m.Body) != `{"a":"<ü>"}` || m.ContentType != wire.MediaJSON {
			t.Errorf("message %d: %+v", i, m)
		}
		h := <-pushed
		if h.Get(wire.HeaderSchedule) != "report" || h.Get("Tercet-Header-X-Team") != "ops" {
			t.Errorf("pushed with %v", h)
		}
		pushedDues = append(pushedDues, h.Get(wire.HeaderScheduleDue))
	}
	slices.Sort(pushedDues)
	if !slices.Equal(slices.Compact(pushedDues), []string{day + "01:00:00Z", day + "02:00:00Z", day + "03:00:00Z"}) {
		t.Errorf("pushed %q", pushedDues)
	}
}

// TestTimerFires checks that a tick needs no request to the virtual clock.
func TestTimerFires(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.put("s", wire.ScheduleSpec{})
	r.jump(day + "00:59:59.8Z")
	r.run()
	until(t, "the tick is published", func() bool { return len(r.messages("s")) > 0 })
	r.expect("s", "01")
	if published := time.UnixMilli(r.messages("s")[0].PublishedAt); published.Before(at(day + "01:00:00Z")) {
		t.Errorf("published early, at %s", published)
	}
}

func TestDaylightSaving(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.run()
	for _, c := range [][2]string{
		{"2060-03-26T12:00:00Z", "2060-03-27T01:30:00Z 2060-03-28T01:00:00Z 2060-03-29T00:30:00Z"},
		{"2060-10-29T12:00:00Z", "2060-10-30T00:30:00Z 2060-10-31T00:30:00Z 2060-11-01T01:30:00Z"},
	} {
		r.jump(c[0])
		r.put("s", wire.ScheduleSpec{Cron: "30 2 * * *", Timezone: "Europe/Berlin", RetentionSeconds: 7 * 86400})
		r.advance(72 * time.Hour)
		r.expect("s", c[1])
		r.check(r.DeleteSchedule(t.Context(), "s"))
	}
}

func TestOutage(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	for _, missed := range []string{wire.MissedOnce, wire.MissedAll, wire.MissedSkip} {
		r.put(missed, wire.ScheduleSpec{Missed: missed})
	}
	r.jump(day + "03:30:00Z")
	stop := r.run()
	r.advance(0)
	r.expect(wire.MissedOnce, "01..03")
	r.expect(wire.MissedAll, "01 02 03")
	r.expect(wire.MissedSkip, "")
	r.advance(time.Hour)
	r.expect(wire.MissedOnce, "01..03 04")
	r.expect(wire.MissedAll, "01 02 03 04")
	r.expect(wire.MissedSkip, "01..04")

	// This outage outlasts the messages and any idempotency key.
	r.check(r.DeleteSchedule(t.Context(), wire.MissedAll))
	stop()
	r.jump("2061-01-05T04:30:00Z")
	r.run()
	r.advance(0)
	r.expect(wire.MissedOnce, "05..2061-01-05T04:00:00Z")
	r.expect(wire.MissedSkip, "")
}

// TestRaces interrupts the tick of 01:00 between its read and its proposal, and then lets the ticks of 01:00 and 02:00 be attempted again.
func TestRaces(t *testing.T) {
	t.Parallel()
	type proposal = func() (raft.Reply, error)
	r, ctx := newRig(t), t.Context()
	setPaused := func(name string, paused bool) {
		_, err := r.SetSchedulePaused(ctx, name, paused)
		r.check(err)
	}
	before := func(interrupt func(name string)) func(string, proposal) (raft.Reply, error) {
		return func(name string, propose proposal) (raft.Reply, error) {
			interrupt(name)
			return propose()
		}
	}
	after := func(interrupt func(name string)) func(string, proposal) (raft.Reply, error) {
		return func(name string, propose proposal) (raft.Reply, error) {
			_, err := propose()
			r.check(err)
			interrupt(name)
			return raft.Reply{}, errs.Of(errs.OutcomeUnknown)
		}
	}
	recreate := func(name string) {
		r.check(r.DeleteSchedule(ctx, name))
		r.put(name, wire.ScheduleSpec{})
	}
	cases := []struct {
		name string
		hook func(name string, propose proposal) (raft.Reply, error)
		code errs.Code
		want string
	}{
		{"other-leader", before(func(name string) { r.tick(name) }), errs.Conflict, "01 02"},
		{"edit-body", before(func(name string) { r.put(name, wire.ScheduleSpec{Body: new("new")}) }), errs.Conflict, "01 02"},
		{"edit-times", before(func(name string) { r.put(name, wire.ScheduleSpec{Cron: "0 0-5 * * *"}) }), errs.Conflict, "02"},
		{"pause", before(func(name string) { setPaused(name, true) }), errs.Conflict, ""},
		{"pause-resume", before(func(name string) { setPaused(name, true); setPaused(name, false) }), errs.Conflict, "02"},
		{"delete", before(func(name string) { r.check(r.DeleteSchedule(ctx, name)) }), errs.Conflict, ""},
		{"recreate", before(recreate), errs.Conflict, "02"},
		{"lost-proposal", func(string, proposal) (raft.Reply, error) { return raft.Reply{}, errs.Of(errs.OutcomeUnknown) }, errs.OutcomeUnknown, "01 02"},
		{"lost-reply", after(func(string) {}), errs.OutcomeUnknown, "01 02"},
		{"lost-reply-recreate", after(recreate), errs.OutcomeUnknown, "01 02"},
		{"lost-reply-purge", after(func(name string) { _, err := r.PurgeTopic(ctx, name); r.check(err) }), errs.OutcomeUnknown, "02"},
		{"lost-reply-delete-topic", after(func(name string) { r.check(r.DeleteTopic(ctx, name)) }), errs.OutcomeUnknown, "02"},
	}
	for _, c := range cases {
		r.put(c.name, wire.ScheduleSpec{})
	}
	r.jump(day + "01:30:00Z")
	for _, c := range cases {
		r.node.onTick.Store(new(func(propose proposal) (raft.Reply, error) { return c.hook(c.name, propose) }))
		if codes := []errs.Code{r.tick(c.name), r.tick(c.name), r.tick(c.name)}; !slices.Equal(codes, []errs.Code{c.code, errs.OK, errs.OK}) {
			t.Errorf("%s: codes %v", c.name, codes)
		}
	}
	r.jump(day + "02:30:00Z")
	for _, c := range cases {
		r.tick(c.name)
		r.expect(c.name, c.want)
	}
	if body := string(r.messages("edit-body")[0].Body); body != "new" {
		t.Errorf("the tick after the edit has the body %q", body)
	}
}

// metric returns the value of a counter, or of a gauge with a state.
func (r *rig) metric(name, state string) float64 {
	r.t.Helper()
	registry := prometheus.NewPedanticRegistry()
	r.check(registry.Register(r.s))
	families, err := registry.Gather()
	r.check(err)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == name && (state == "" || m.GetLabel()[0].GetValue() == state) {
				return m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
		}
	}
	r.t.Fatalf("there is no metric %s", name)
	return 0
}

func TestFullTopic(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.run()
	_, err := propose(t.Context(), r.node, &proto.TopicSet{Topic: "full", Create: true, Settings: &proto.TopicSettings{DepthMax: 1}})
	r.check(err)
	r.put("full", wire.ScheduleSpec{})
	r.put("other", wire.ScheduleSpec{})
	r.advance(3 * time.Hour)
	r.expect("full", "01")
	r.expect("other", "01 02 03")
	s, err := r.Schedule(t.Context(), "full")
	if err != nil || s.State != wire.ScheduleFailing || s.Error != errs.Of(errs.TopicFull).Error() || s.LastDue != day+"01:00:00Z" {
		t.Errorf("%+v, %v", s, err)
	}
	if r.metric("tercet_schedules", wire.ScheduleFailing) != 1 || r.metric("tercet_schedule_failures_total", "") == 0 {
		t.Error("the metrics do not show the failure")
	}

	_, err = r.PurgeTopic(t.Context(), "full")
	r.check(err)
	r.advance(retryMax)
	r.expect("full", "02..03")
	if r.metric("tercet_schedules", wire.ScheduleActive) != 2 || r.metric("tercet_schedule_ticks_total", "") != 5 || r.metric("tercet_schedule_catch_ups_total", "") != 1 {
		t.Error("the metrics do not show the recovery")
	}
}

// TestLeaderChanges moves the leadership while ticks are due and while every node attempts them, as deposed leaders would. Then the leader stops.
func TestLeaderChanges(t *testing.T) {
	t.Parallel()
	var rigs []*rig
	for _, node := range nodetest.Start(t, 3) {
		rigs = append(rigs, rigOf(t, node))
	}
	leader := func() (i int) {
		until(t, "there is a leader", func() bool {
			i = slices.IndexFunc(rigs, func(r *rig) bool { _, ok := r.node.Leading(); return ok })
			return i >= 0
		})
		return i
	}
	rigs[0].jump(day + "00:30:00Z")
	names := strings.Fields("a b c d e f g h")
	for i, name := range names {
		rigs[i%3].put(name, wire.ScheduleSpec{})
	}
	for _, r := range rigs {
		r.run()
	}
	for hour := 1; hour <= 3; hour++ {
		old := leader()
		rigs[old].jump(fmt.Sprintf("%s0%d:30:00Z", day, hour))
		var rivals sync.WaitGroup
		for _, r := range rigs {
			for _, name := range names[:4] {
				rivals.Go(func() { r.tick(name) })
			}
		}
		if hour < 3 {
			if err := rigs[old].node.TransferLeadership(t.Context(), fmt.Sprint("n", (old+1)%3+1)); err != nil {
				t.Log("the leader changed by itself, or not at all:", err)
			}
		} else {
			rigs[old].check(rigs[old].node.Close())
			rigs = slices.Delete(rigs, old, old+1)
		}
		rivals.Wait()
		for _, name := range names {
			until(t, "the tick is published", func() bool { return len(rigs[0].messages(name)) >= hour })
		}
	}
	rigs[(leader()+1)%2].advance(time.Hour)
	for _, name := range names {
		rigs[0].expect(name, "01 02 03 04")
	}
}

func TestRestartAndRestore(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	r := rigOf(t, startNode(t, dir))
	r.jump(day + "00:30:00Z")
	stop := r.run()
	r.put("s", wire.ScheduleSpec{})
	r.put("paused", wire.ScheduleSpec{Paused: new(true)})
	r.advance(time.Hour)
	store, quiet := backup.Dir(t.TempDir()), func(int64, int64) {}
	created, err := backup.Create(t.Context(), store, func(ctx context.Context, request []byte, recipients string) (io.ReadCloser, error) {
		return r.Backup(ctx, request, recipients, 0)
	}, backup.CreateOptions{AllowPlaintext: true, Transfer: quiet, ReadBack: quiet})
	r.check(err)
	r.advance(time.Hour)
	stop()
	r.check(r.node.Close())

	r = rigOf(t, startNode(t, dir))
	r.run()
	r.advance(time.Hour)
	r.expect("s", "01 02 03")
	r.expect("paused", "")

	restored := filepath.Join(t.TempDir(), "data")
	_, err = backup.Restore(t.Context(), store, created.Manifest, restored, "n1", quiet)
	r.check(err)
	r = rigOf(t, startNode(t, restored))
	r.jump(day + "04:30:00Z")
	r.run()
	r.advance(0)
	r.expect("s", "01 02..04")
	r.expect("paused", "")
}

// fill creates the largest number of schedules, all hourly for one topic.
func (r *rig) fill(topic string) {
	r.t.Helper()
	var puts errgroup.Group
	puts.SetLimit(64)
	for i := range limits.DocumentsPerTableMax {
		puts.Go(func() error {
			_, err := r.PutSchedule(r.t.Context(), fmt.Sprintf("s%05d", i), wire.ScheduleSpec{Topic: topic, Cron: "@hourly", Timezone: "Europe/Berlin"}, false)
			return err
		})
	}
	r.check(puts.Wait())
}

// publishBusily publishes single messages without a pause until stop is called, which returns the longest that one took.
func (r *rig) publishBusily() (stop func() time.Duration) {
	var stopped atomic.Bool
	var longest time.Duration
	var running sync.WaitGroup
	running.Go(func() {
		for !stopped.Load() {
			start := time.Now()
			if _, _, err := r.Send(context.Background(), "busy", api.Message{Body: make([]byte, 1024)}, api.Default); err != nil {
				r.t.Error(err)
				return
			}
			longest = max(longest, time.Since(start))
		}
	})
	stop = func() time.Duration {
		stopped.Store(true)
		running.Wait()
		return longest
	}
	r.t.Cleanup(func() { stop() })
	return stop
}

func TestTenThousandSchedules(t *testing.T) {
	testenv.Integration(t)
	testenv.Bulk(t)
	r := newRig(t)
	r.run()
	r.fill("jobs")
	if _, err := r.PutSchedule(t.Context(), "more", wire.ScheduleSpec{Topic: "jobs", Cron: "@daily"}, false); codeOf(err) != errs.Precondition {
		t.Errorf("a schedule above the limit: %v", err)
	}
	r.put("s00000", wire.ScheduleSpec{Topic: "jobs", Body: new("a full table allows changes")})
	all, err := r.Schedules(t.Context())
	if err != nil || len(all) != limits.DocumentsPerTableMax || !slices.IsSortedFunc(all, func(a, b wire.Schedule) int { return strings.Compare(a.Name, b.Name) }) {
		t.Fatalf("listed %d, %v", len(all), err)
	}

	r.advance(0)
	edits, unwatch := r.node.Watch(raft.WatchDocuments, table)
	defer unwatch()
	reads, term := r.node.pageReads.Load(), r.node.Status().Term
	stop := r.publishBusily()
	r.advance(2 * time.Hour)
	stop()
	if len(edits) > 0 || r.node.pageReads.Load() != reads && r.node.Status().Term == term {
		t.Errorf("ticks caused %d notifications and %d reads of pages", len(edits), r.node.pageReads.Load()-reads)
	}
	messages, distinct := r.messages("jobs"), map[string]bool{}
	for i := range messages {
		distinct[header(&messages[i], wire.HeaderSchedule)+header(&messages[i], wire.HeaderScheduleDue)] = true
	}
	if want := 2 * len(all); len(messages) != want || len(distinct) != want {
		t.Errorf("%d messages for %d ticks, want %d", len(messages), len(distinct), want)
	}
}

// BenchmarkTenThousandTicks measures the time in which three nodes publish 10,000 ticks that are due at once, beside a busy publisher.
func BenchmarkTenThousandTicks(b *testing.B) {
	var r *rig
	for _, node := range nodetest.Start(b, 3) {
		each := rigOf(b, node)
		each.run()
		if _, ok := node.Leading(); ok || r == nil {
			r = each
		}
	}
	r.jump(day + "00:30:00Z")
	r.fill("jobs")
	r.advance(0)
	stop := r.publishBusily()
	for b.Loop() {
		r.advance(time.Hour)
	}
	b.ReportMetric(float64(stop().Milliseconds()), "longest-publish-ms")
	if got, want := r.metric("tercet_schedule_ticks_total", ""), float64(b.N*limits.DocumentsPerTableMax); got != want {
		b.Fatalf("the leader published %v ticks, want %v", got, want)
	}
}

func TestSkippedFailureShowsUntilATickSucceeds(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	stop := r.run()
	expect := func(when string, failing int) {
		t.Helper()
		s, err := r.Schedule(t.Context(), "full")
		r.check(err)
		metric := int(r.metric("tercet_schedules", wire.ScheduleFailing))
		if (s.State == wire.ScheduleFailing) != (failing > 0) || metric != failing {
			t.Fatalf("%s: %s, metric %d", when, s.State, metric)
		}
	}
	_, err := propose(t.Context(), r.node, &proto.TopicSet{Topic: "full", Create: true, Settings: &proto.TopicSettings{DepthMax: 1}})
	r.check(err)
	r.put("full", wire.ScheduleSpec{Missed: wire.MissedSkip})
	r.advance(2 * time.Hour)
	expect("half an hour after the refusal", 1)
	stop()
	r.put("full", wire.ScheduleSpec{Missed: wire.MissedSkip, Body: new("[]")})
	r.run()
	r.advance(time.Minute)
	expect("after an edit and a restart", 1)
	_, err = r.PurgeTopic(t.Context(), "full")
	r.check(err)
	r.advance(time.Hour)
	r.expect("full", "02..03")
	expect("after a tick", 0)
}
