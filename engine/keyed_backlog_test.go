package engine

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/storage/spill"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

// A backlogShape gives the key and deployment of message i in a backlog of n.
type backlogShape struct {
	name string
	of   func(i, n int) (key int, deployment string)
}

var backlogShapes = []backlogShape{
	{"unique", func(i, _ int) (int, string) { return i, "new" }},
	{"tenants", func(i, n int) (int, string) { return i % max(n/4000, 3), "new" }},
	{"one", func(_, _ int) (int, string) { return 0, "new" }},
	// Each key waits for a message of the old deployment.
	{"spanning", func(i, _ int) (int, string) { return i / 2, []string{"old", "new"}[i%2] }},
}

func rosterOverride(revision uint64, roster statuses, deployments ...string) *proto.GroupOverride {
	var subscribers []settings.Subscriber
	for _, d := range deployments {
		subscribers = append(subscribers, settings.Subscriber{Deployment: d})
	}
	override := settings.WithRoster(settings.WithSubscribers(proto.GroupSettings{}, subscribers), &settings.Roster{Statuses: roster})
	return &proto.GroupOverride{Topic: "t", Group: "g", Revision: revision, Settings: &override}
}

// openKeyedBacklog returns an ordered group with n waiting messages, which were published during 100 s.
func openKeyedBacklog(t testing.TB, o Options, shape backlogShape, n int) *testLog {
	l := openTest(t, o)
	t.Cleanup(l.close)
	l.apply(&proto.Init{ClusterID: "c", Level: feature.Max},
		&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &proto.GroupSettings{Ordered: true}}, rosterOverride(1, nil, "old", "new"))
	for i := 0; i < n; {
		l.pass(time.Duration(testStart.Cluster+int64(i)*100_000/int64(n)-l.now.Cluster) * time.Millisecond)
		p := &proto.Publish{Topic: "t"}
		for ; i < n && len(p.Messages) < 100; i++ {
			key, deployment := shape.of(i, n)
			m := keyedMessage(proto.HeaderKey, strconv.Itoa(key))
			m.Deployment = deployment
			p.Messages = append(p.Messages, m)
		}
		l.apply(p)
	}
	l.checkpoint()
	return l
}

// backlogQueries are the queries that look at a backlog.
var backlogQueries = []struct {
	name string
	proto.Query
}{
	{"keys", proto.Query{Kind: proto.QueryGroupKeys, Topic: "t", Group: "g", Max: 20}},
	{"peek", proto.Query{Kind: proto.QueryPeek, Topic: "t", Group: "g", Max: 100}},
	{"newest", proto.Query{Kind: proto.QueryNewestUndelivered, Topic: "t", Group: "g"}},
	{"group", proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: "g", Deployment: "new", DrainRate: 1000}},
	{"backlogs", proto.Query{Kind: proto.QueryBacklogs, Topic: "t", Max: 100}},
	{"topics", proto.Query{Kind: proto.QueryTopics, Max: 100}},
	{"browse", proto.Query{Kind: proto.QueryBrowse, Topic: "t", Group: "g", Max: 100, Filter: proto.MessageFilter{State: proto.StateParked}}},
}

// prepare applies the command that a leader would propose in place of a receive, and reports whether there was one.
func (l *testLog) prepare(receive proto.Command) bool {
	step := l.e.Preparation(receive.AppendTo(nil), l.now.Cluster, false)
	if step != nil {
		l.apply(step)
	}
	return step != nil
}

// changeBacklog applies each kind of change to a backlog, and a receive after it. measure runs each log entry.
func changeBacklog(l *testLog, measure func(change string, entry func())) {
	var last proto.StreamID
	change := func(name string, c proto.Command) {
		for _, c := range []proto.Command{c, &proto.Receive{Topic: "t", Group: "g", Deployment: "new", Max: 10, Visibility: time.Second}} {
			for more := c.Kind() == proto.CmdReceive; more; {
				measure(name, func() { more = l.prepare(c) })
			}
			measure(name, func() {
				r := l.apply(c)[0]
				if r.Code != errs.OK {
					l.t.Fatalf("%s: %T gave %v", name, c, r.Code)
				}
				for _, d := range r.Deliveries {
					last = d.Stream
				}
			})
		}
	}
	set := func(name string, s proto.GroupSettings) {
		change(name, &proto.GroupSet{Topic: "t", Group: "g", Settings: &s})
	}
	after := func(d time.Duration) proto.StreamID {
		return proto.StreamID{Ms: uint64(testStart.Wall + d.Milliseconds())}
	}
	set("key-rate", withRates(proto.GroupSettings{Ordered: true}, "", 0, "1/s", 1))
	change("retire", rosterOverride(2, statuses{"old": settings.Pruned}, "new"))
	set("key-rate", withRates(proto.GroupSettings{Ordered: true}, "", 0, "5/s", 1))
	set("fair", proto.GroupSettings{Ordered: true, Fair: true})
	set("concurrency", proto.GroupSettings{KeyConcurrency: 2})
	set("concurrency", proto.GroupSettings{KeyConcurrency: 3})
	set("delay", proto.GroupSettings{Ordered: true, InitialDelay: time.Second})
	change("xack", &proto.StreamAck{Key: "t", Group: "g", IDs: []proto.StreamID{last}})
	change("xdel", &proto.StreamDelete{Key: "t", IDs: []proto.StreamID{after(90 * time.Second)}})
	set("exclude", proto.GroupSettings{Ordered: true, ExcludeDeployments: []string{"old"}})
	set("exclude", proto.GroupSettings{Ordered: true})
	change("xtrim", &proto.StreamTrim{Key: "t", Trim: proto.Trim{By: proto.TrimMinID, MinID: after(20 * time.Second)}})
	change("setid", &proto.StreamGroup{Op: proto.GroupSetID, Key: "t", Group: "g", ID: after(40 * time.Second), EntriesRead: -1})
	l.pass(time.Hour - 40*time.Second)
	change("expiry", &proto.Tick{})
	l.checkpoint() // deletes the expired blocks, as a node does within seconds
	change("seek", &proto.GroupSet{Topic: "t", Group: "g", Seek: true})
	change("purge", &proto.Purge{Topic: "t"})
}

// scaledDown makes a backlog of scaledMessages as large, against the segments and the memory, as one of millions.
var scaledDown = Options{segmentMessages: 1024, scanLimit: 200, indexBytes: 512 << 10}

const scaledMessages = 30_000

// A stepMeter records the most work on the index that a step has done. As the context of a query, it is called between all steps.
type stepMeter struct {
	context.Context
	pool        *spill.Pool
	start, most spill.Work
	steps       int
}

func meter(ctx context.Context, l *testLog) *stepMeter {
	return &stepMeter{Context: ctx, pool: l.e.shard.Store.Spill, start: l.e.shard.Store.Spill.Work()}
}

func (m *stepMeter) Err() error {
	m.endStep()
	return m.Context.Err()
}

func (m *stepMeter) endStep() {
	w := m.pool.Work()
	m.most = spill.Work{Visits: max(m.most.Visits, w.Visits-m.start.Visits), Reads: max(m.most.Reads, w.Reads-m.start.Reads)}
	m.start, m.steps = w, m.steps+1
}

// Indexing the backlog takes at least two visits for each message, and reading it some hundred reads.
func TestNoStepGrowsWithAKeyedBacklog(t *testing.T) {
	for _, shape := range backlogShapes {
		t.Run(shape.name, func(t *testing.T) {
			l := openKeyedBacklog(t, scaledDown, shape, scaledMessages)
			check := func(action string, m *stepMeter) {
				m.endStep()
				if m.most.Visits > scaledMessages || m.most.Reads > 100 {
					t.Errorf("%s: a step took %+v", action, m.most)
				}
			}
			for _, q := range backlogQueries {
				q.Max = 10
				m := meter(t.Context(), l)
				if _, err := l.e.QueryContext(m, q.Query); err != nil {
					t.Fatal(err)
				}
				check(q.name, m)
			}
			changeBacklog(l, func(change string, entry func()) {
				m := meter(t.Context(), l)
				entry()
				m.endStep()
				if shape.name == "spanning" {
					m.most.Reads = 0 // a step of preparation bounds their duration instead
				}
				check(change, m)
			})
		})
	}
}

func TestKeysOfALargeBacklog(t *testing.T) {
	const n = 60_000
	hot := backlogShape{of: func(i, _ int) (int, string) {
		if i%4 == 3 {
			i = -1
		}
		return i, "new"
	}}
	for _, indexBytes := range []int64{0, 16 << 10} {
		l := openKeyedBacklog(t, Options{segmentMessages: 4096, indexBytes: indexBytes}, hot, n)
		for _, d := range l.do(&proto.Receive{Topic: "t", Group: "g", Max: 3, Visibility: time.Minute}).Deliveries {
			l.do(&proto.Settle{Topic: "t", Group: "g", Op: proto.Release, Visibility: time.Minute, Receipts: []proto.Receipt{d.Receipt}})
		}
		q := proto.Query{Kind: proto.QueryGroupKeys, Topic: "t", Group: "g", Max: 3}
		a, err := l.e.Query(q)
		if err != nil {
			t.Fatal(err)
		}
		failing := 0
		for _, k := range a.Keys {
			if k.State == proto.KeyFailing {
				failing++
			}
		}
		want(t, "busiest key, failing keys and partial", fmt.Sprint(a.Keys[0].Key, " ", a.Keys[0].Ready, failing, a.More),
			fmt.Sprint("-1 ", n/4, 3, indexBytes > 0))
		if keys := uint64(n*3/4 + 1); a.Next < keys*95/100 || a.Next > keys*105/100 || !a.More && a.Next != keys {
			t.Errorf("%d keys, want %d", a.Next, keys)
		}

		gone, cancel := context.WithCancel(t.Context())
		cancel()
		m := meter(gone, l)
		if _, err := l.e.QueryContext(m, q); errs.CodeOf(err) != errs.RequestTimeout || m.steps != 1 {
			t.Errorf("without a client, the query ended after %d steps with %v", m.steps, err)
		}
	}
}

func TestAnEntryMovesTheLookAheadByOneBudget(t *testing.T) {
	for level, expected := range map[uint32]string{feature.Level7: "[240 400]", feature.Level8: "[4 8]"} {
		l := openBacklog(t, level, Options{scanLimit: 47}, proto.GroupSettings{}) // enough for a block and 80 keys, or 4
		p := &proto.Publish{Topic: "t"}
		for i := range 1000 {
			p.Messages = append(p.Messages, keyedMessage(proto.HeaderKey, strconv.Itoa(i)))
		}
		l.apply(p)
		g, receive := group.Of(l.e.shard.Topics.ByName["t"]).ByName["g"], &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute}
		l.apply(&proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{Ordered: true}}, receive, receive)
		first := g.Keys.LookAheadEnd()
		l.apply(receive, receive)
		want(t, fmt.Sprint("level ", level), fmt.Sprint([]uint64{first, g.Keys.LookAheadEnd()}), expected)
	}
}

// An interruption is the context of a query. It applies a command between two steps, as Apply may.
type interruption struct {
	context.Context
	l    *testLog
	next func() proto.Command
}

func (i interruption) Err() error {
	i.l.e.shard.Store.Mu.Unlock()
	defer i.l.e.shard.Store.Mu.Lock()
	i.l.apply(i.next())
	return nil
}

func TestQuerySurvivesCommandsBetweenItsSteps(t *testing.T) {
	eachKeyedSeed(t, func(t *testing.T, r *rand.Rand) {
		for _, q := range backlogQueries[:3] {
			l := openKeyedBacklog(t, Options{segmentMessages: 64, indexBytes: -1}, oneOf(r, backlogShapes...), 200)
			steps, last := 0, r.IntN(60)
			_, err := l.e.QueryContext(interruption{t.Context(), l, func() proto.Command {
				steps++
				l.pass(oneOf(r, 0, 0, time.Second, 5*time.Minute))
				if steps == last {
					return oneOf[proto.Command](r, &proto.Purge{Topic: "t"}, &proto.GroupDelete{Topic: "t", Group: "g"},
						&proto.GroupSet{Topic: "t", Group: "g", Seek: true}, &proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{}})
				}
				return oneOf[proto.Command](r, &proto.Tick{}, &proto.Receive{Topic: "t", Group: "g", Max: 3, Visibility: time.Second, Existing: true},
					&proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{Fair: true, Ordered: r.IntN(2) == 0}},
					&proto.StreamTrim{Key: "t", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: uint64(max(200-3*steps, 1))}})
			}}, q.Query)
			if err != nil && errs.CodeOf(err) != errs.GroupNotFound || steps == 0 && q.Kind == proto.QueryGroupKeys {
				t.Errorf("%s ended after %d steps with %v", q.name, steps, err)
			}
		}
	})
}
