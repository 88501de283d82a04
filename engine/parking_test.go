package engine

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

var withPark = proto.GroupSettings{Park: settings.On, MaxDeliveries: 5}

func (l backlogLog) unsubscribeAll() {
	l.do(&proto.GroupOverride{Topic: "t", Group: "g", Revision: l.next()})
}

func (l backlogLog) elapse(d time.Duration) {
	l.pass(d)
	l.do(&proto.Tick{})
}

func (l backlogLog) fates() string { return fmt.Sprintf("%d parked [%s]", l.info().Parked, l.lost()) }

func (l backlogLog) redriveAll() {
	for more := true; more; {
		more = l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 1000}).Count > 0
	}
}

func copiesOf(n int, m proto.NewMessage) *proto.Publish {
	p := &proto.Publish{Topic: "t"}
	for range n {
		p.Messages = append(p.Messages, m)
	}
	return p
}

// The messages have a retention of an hour.
func TestWhichUndeliveredMessagesAreParked(t *testing.T) {
	const parked, lost = "1 parked []", "0 parked [expired=1]"
	for name, c := range map[string]struct {
		steps func(l backlogLog)
		want  string
	}{
		"subscribed":         {func(l backlogLog) { l.subscribe(withPark, ""); l.sendFor("a", 0) }, parked},
		"subscribed later":   {func(l backlogLog) { l.sendFor("a", 0); l.subscribe(withPark, "a") }, parked},
		"unknown deployment": {func(l backlogLog) { l.subscribe(withPark, "a"); l.sendFor("b", 0) }, parked},
		"due as it expires":  {func(l backlogLog) { l.subscribe(withPark, "a"); l.sendFor("a", time.Hour) }, parked},
		"unsubscribed":       {func(l backlogLog) { l.subscribe(withPark, "a"); l.sendFor("a", time.Minute); l.unsubscribeAll() }, parked},
		"unsubscribed in flight": {func(l backlogLog) {
			l.subscribe(withPark, "")
			l.sendFor("", 0)
			l.take(1)
			l.unsubscribeAll()
		}, parked},
		"taken back": {func(l backlogLog) {
			l.subscribe(withPark, "")
			l.sendFor("", 0)
			ds, _ := l.take(1)
			l.settle(proto.Settle{Op: proto.TakeBack}, ds...)
		}, parked},
		"after the prune": {func(l backlogLog) {
			l.subscribe(withPark, "a")
			l.subscribe(proto.GroupSettings{}, "b")
			l.elapse(time.Second)
			l.sendFor("a", 0)
		}, parked},
		"after a seek": {func(l backlogLog) {
			l.sendFor("", 0)
			l.finish("", 1)
			l.subscribe(withPark, "")
			l.do(&proto.GroupSet{Topic: "t", Group: "g", Seek: true})
		}, parked},
		"route removed": {func(l backlogLog) {
			l.subscribe(withPark, "")
			l.unsubscribeAll()
			l.elapse(time.Second)
			l.sendFor("", 0)
		}, lost},
		"park turned off": {func(l backlogLog) {
			l.subscribe(withPark, "")
			l.sendFor("", 0)
			l.subscribe(proto.GroupSettings{}, "")
		}, lost},
		"polling": {func(l backlogLog) {
			l.do(&proto.GroupSet{Topic: "t", Group: "g", Settings: &withPark})
			l.sendFor("", 0)
		}, lost},
	} {
		for level, expected := range map[uint32]string{feature.Level6: lost, feature.Level7: c.want} {
			l := openBacklog(t, level, Options{}, proto.GroupSettings{})
			c.steps(l)
			l.restart()
			l.pass(2 * time.Hour)
			if expected == parked {
				want(t, name+", before the next entry", l.lost(), "")
				g := l.info()
				want(t, name+", counted before the next entry", g.Ready+uint64(g.Parked+g.Unsettled)+l.e.shard.Topics.ByName["t"].Delayed(), 1)
			}
			l.do(&proto.Tick{})
			l.restart()
			want(t, fmt.Sprint(name, " at level ", level), l.fates(), expected)
			if expected != parked {
				continue
			}
			l.redriveAll()
			l.elapse(8 * 24 * time.Hour)
			l.restart()
			want(t, name+", redriven in vain", l.fates(), parked)
			l.redriveAll()
			_, got := l.take(2)
			want(t, name+", redriven", got, "k0")
		}
	}
}

// One message is released and one abandoned on its last delivery. Their retention is an hour.
func TestPushedDeadLettersLastAWeek(t *testing.T) {
	const kept, gone = "2 parked []", "0 parked [dead_letter_expired=2]"
	for _, c := range []struct {
		level     uint32
		pushed    bool
		retention time.Duration
		want      string
	}{
		{feature.Level7, true, 0, kept}, {feature.Level7, true, time.Hour, gone},
		{feature.Level7, false, 0, gone}, {feature.Level6, true, 0, gone},
	} {
		for _, slots := range []int{0, -1} {
			l := openBacklog(t, c.level, Options{residentSlots: slots}, proto.GroupSettings{Park: settings.On, MaxDeliveries: 1, ParkedRetention: c.retention})
			l.subscribe(proto.GroupSettings{}, "")
			if !c.pushed {
				l.unsubscribeAll()
				l.pass(time.Second)
			}
			l.fail(1, time.Hour, 0)
			l.fail(1, time.Hour, -1)
			l.restart()
			l.elapse(6 * 24 * time.Hour)
			l.restart()
			want(t, fmt.Sprint(c, " after six days"), l.fates(), c.want)
			l.elapse(2 * 24 * time.Hour)
			want(t, fmt.Sprint(c, " after eight days"), l.fates(), gone)
		}
	}
}

// A message with a long retention holds the cursor, so the dead letters stay ahead of it.
func TestDeadLettersThatOutliveTheirMessagesHideNoBacklog(t *testing.T) {
	for _, slots := range []int{0, -1} {
		for _, expiring := range []int{1, 1000} {
			l := openBacklog(t, feature.Level7, Options{residentSlots: slots}, proto.GroupSettings{})
			l.subscribe(withPark, "")
			for range 3 {
				l.do(copiesOf(1, proto.NewMessage{Retention: 5 * time.Hour}))
				l.do(copiesOf(expiring, proto.NewMessage{Retention: time.Hour}))
			}
			l.elapse(2 * time.Hour)
			for range 2 {
				want(t, "ready", l.info().Ready, 3)
				want(t, "the others", l.fates(), fmt.Sprint(3*expiring, " parked []"))
				l.restart()
			}
		}
	}
}

func TestUpgradeParksTheBacklog(t *testing.T) {
	l := openBacklog(t, feature.Level6, Options{}, proto.GroupSettings{})
	l.subscribe(withPark, "")
	l.sendFor("", 0)
	l.do(&proto.Level{Level: feature.Level7})
	l.do(&proto.Advance{By: 2 * time.Hour})
	want(t, "after the retention", l.fates(), "1 parked []")
}

func TestUndeliveredDeadLettersHaveALimit(t *testing.T) {
	var own proto.GroupSettings
	settings.Groups.Find("parkedUndeliveredBytesMax").Set(&own, settings.Value{N: 35_000})
	l := openBacklog(t, feature.Level7, Options{residentSlots: -1}, own)
	l.subscribe(withPark, "")
	five := copiesOf(5, proto.NewMessage{Retention: time.Hour, Body: make([]byte, 10_000)})
	l.do(five)
	want(t, "the forecast", l.info().ParkedUndeliveredPercent, 144)
	l.elapse(time.Hour)
	l.restart()
	want(t, "at the limit", l.fates(), "3 parked [expired=2]")
	l.redriveAll()
	l.finish("", 2)
	l.do(five)
	l.elapse(time.Hour)
	want(t, "with room for two", l.fates(), "2 parked [expired=5]")
	l.finish("", 1)
	l.pass(8 * 24 * time.Hour)
	want(t, "bytes once they have expired", l.info().ParkedUndeliveredBytes, 0)
}

// More delayed messages expire than one entry appends, and a checkpoint runs in between.
func TestOverdueDelayedMessagesKeepTheirPayloads(t *testing.T) {
	l := openBacklog(t, feature.Level7, Options{}, proto.GroupSettings{})
	l.subscribe(withPark, "")
	for range 3 {
		l.do(copiesOf(1000, proto.NewMessage{Retention: time.Hour, Delay: time.Minute, Body: []byte("late")}))
	}
	for range 4 {
		l.elapse(2 * time.Hour)
		l.restart()
	}
	want(t, "all appended", l.fates(), "3000 parked []")
	l.redriveAll()
	for n := 0; n < 3000; {
		ds, _ := l.take(1000)
		want(t, "body", string(ds[0].Body), "late")
		l.settle(proto.Settle{Op: proto.Acknowledge}, ds...)
		n += len(ds)
	}
}

// expireTogether publishes messages with one expiry, and then ticks like an idle leader until they are parked.
func expireTogether(l backlogLog, n, batch int, tick func()) {
	l.subscribe(withPark, "a")
	p := copiesOf(batch, proto.NewMessage{Retention: time.Hour, Deployment: "a", Body: make([]byte, 100)})
	for range n / batch {
		l.do(p)
	}
	for at, ok := l.e.NextTick(); ok; at, ok = l.e.NextTick() {
		l.pass(time.Duration(max(at-l.now.Cluster, 25)) * time.Millisecond)
		tick()
	}
}

func TestMassExpiryIsSpreadOverEntries(t *testing.T) {
	l := openBacklog(t, feature.Level7, Options{}, proto.GroupSettings{})
	parked := 0
	expireTogether(l, 60_000, 1000, func() {
		l.do(&proto.Tick{})
		n := l.info().Parked - parked
		if early := time.Hour.Milliseconds() - (l.now.Cluster - testStart.Cluster); n > 8192 || n > 0 && early > 1000 {
			t.Fatalf("one entry parked %d messages, %d ms early", n, early)
		}
		parked += n
	})
	want(t, "in the end", l.fates(), "60000 parked []")
}

func BenchmarkMillionExpireTogether(b *testing.B) {
	var longest, total time.Duration
	for b.Loop() {
		l := backlogLog{testLog: openTest(b, Options{})}
		l.do(&proto.Init{ClusterID: "c", Level: feature.Max})
		expireTogether(l, 1_000_000, 10, func() {
			began := time.Now()
			l.do(&proto.Tick{})
			longest, total = max(longest, time.Since(began)), total+time.Since(began)
		})
		l.close()
	}
	b.ReportMetric(longest.Seconds()*1000, "longest-entry-ms")
	b.ReportMetric(total.Seconds()*1000/float64(b.N), "parking-ms")
}

// Every message is acknowledged once, whatever expires on the way. A replica that evicts every chunk and
// never restarts has the same state.
func TestParkingAccountsForEveryMessage(t *testing.T) {
	for seed := range uint64(12) {
		rng := rand.New(rand.NewPCG(seed, 5))
		l := openBacklog(t, feature.Level7, Options{}, proto.GroupSettings{Ordered: seed%3 == 0})
		l.do(&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{DropAcknowledged: seed%2 == 0}})
		l.subscribe(withPark, "a", "b")
		published, acknowledged := 0, map[proto.MessageID]bool{}
		finish := func(deployment string) bool {
			ds := l.do(&proto.Receive{Topic: "t", Group: "g", Deployment: deployment, Max: 50, Visibility: time.Minute}).Deliveries
			for _, d := range ds {
				want(t, "acknowledged before", acknowledged[d.ID], false)
				acknowledged[d.ID] = true
			}
			return len(ds) > 0 && l.settle(proto.Settle{Op: proto.Acknowledge}, ds...).Code == errs.OK
		}
		for range 80 {
			switch deployment := []string{"a", "b"}[rng.IntN(2)]; rng.IntN(9) {
			case 0, 1, 2:
				p := copiesOf(1+rng.IntN(1<<rng.IntN(10)), proto.NewMessage{})
				for i := range p.Messages {
					m := keyedMessage(proto.HeaderKey, fmt.Sprint(rng.IntN(40)))
					m.Deployment, m.Retention, m.Delay = deployment, time.Minute<<rng.IntN(4), time.Duration(rng.IntN(9)/8)*time.Minute
					p.Messages[i] = m
				}
				l.do(p)
				published += len(p.Messages)
			case 3, 4:
				finish(deployment)
			case 5:
				l.subscribe(withPark, [][]string{{deployment}, {deployment, ""}, {"a", "b"}}[rng.IntN(3)]...)
			case 6:
				l.restart()
			default:
				l.pass(time.Duration(rng.IntN(200)) * time.Second)
			}
			want(t, fmt.Sprint("losses of seed ", seed), l.lost(), "")
		}
		l.elapse(time.Hour)
		want(t, fmt.Sprint("seed ", seed), l.fates(), fmt.Sprintf("%d parked []", published-len(acknowledged)))
		replica := openTest(t, Options{residentSlots: -1})
		for _, entry := range l.entries {
			replica.append(entry)
		}
		want(t, "the replica's hash", replica.fullHash(), l.fullHash())
		replica.close()
		l.restart()
		l.redriveAll()
		for more := true; more; {
			more = finish("a") || finish("b")
		}
		want(t, "acknowledged", len(acknowledged), published)
		want(t, "bytes", l.info().ParkedUndeliveredBytes, 0)
	}
}

func TestMessageOutlivesItsDelay(t *testing.T) {
	const day = 24 * time.Hour
	for _, c := range []struct{ usual, most, named, delay, level9, level10 time.Duration }{
		{delay: time.Hour, level9: day, level10: day + time.Hour},
		{delay: day - time.Minute, level9: day + 59*time.Minute, level10: 2*day - time.Minute},
		{delay: day, level9: day + time.Hour, level10: 2 * day},
		{delay: 7 * day, level9: 7*day + time.Hour, level10: 8 * day},
		{usual: time.Minute, delay: time.Hour, level9: 61 * time.Minute, level10: 61 * time.Minute},
		{most: day + time.Hour, delay: day, level9: day + time.Hour, level10: day + time.Hour},
		{most: day, delay: day, level10: day + time.Minute},
		{named: day + time.Second, delay: day, level9: day + time.Second, level10: day + time.Minute},
		{named: day, delay: day, level10: day + time.Minute},
	} {
		for level, retention := range map[uint32]time.Duration{feature.Level9: c.level9, feature.Level10: c.level10} {
			l := openBacklog(t, level, Options{}, proto.GroupSettings{})
			l.do(&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{RetentionDefault: c.usual, RetentionMax: c.most}})
			l.do(copiesOf(1, proto.NewMessage{Retention: c.named, RetentionDefault: c.named == 0, Delay: c.delay}))
			l.pass(c.delay)
			var got int64 // 0 if it has expired
			if ds, _ := l.take(1); len(ds) > 0 {
				got = ds[0].ExpiresAt - ds[0].PublishedAt
			}
			want(t, fmt.Sprintf("%+v at level %d", c, level), got, retention.Milliseconds())
		}
	}
}
