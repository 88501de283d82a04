package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

const oneDay = 24 * time.Hour

var unnamed = proto.NewMessage{RetentionDefault: true, Body: []byte("job")}

// hoursKept returns the first of every sixth hour at which the group has neither a message nor a dead letter.
func (l backlogLog) hoursKept() (hours int) {
	for g := l.info(); g.Ready+uint64(g.Unsettled+g.Parked) > 0; g = l.info() {
		hours += 6
		if hours%48 == 0 {
			l.restart()
		}
		l.elapse(6 * time.Hour)
	}
	want(l.t, "messages counted as lost", l.info().Lost.Total(), 1)
	return hours
}

func TestUnhandledMessageIsKept(t *testing.T) {
	named := proto.NewMessage{Retention: oneDay}
	for name, c := range map[string]struct {
		message proto.NewMessage
		group   proto.GroupSettings
		most    time.Duration
		// The hours for which it is kept if it expires after a day, and if its last delivery fails at once.
		expired, exhausted int
	}{
		"defaults":                  {message: unnamed, expired: 8 * 24, exhausted: 7 * 24},
		"a computed retention":      {message: proto.NewMessage{Retention: oneDay, RetentionDefault: true}, expired: 8 * 24, exhausted: 7 * 24},
		"park off":                  {message: unnamed, group: proto.GroupSettings{Park: settings.Off, ParkedRetention: oneDay}, expired: 24},
		"named":                     {message: named, expired: 24, exhausted: 24},
		"named, park":               {message: named, group: proto.GroupSettings{Park: settings.On}, expired: 8 * 24, exhausted: 7 * 24},
		"named, parked retention":   {message: named, group: proto.GroupSettings{ParkedRetention: 2 * oneDay}, expired: 3 * 24, exhausted: 2 * 24},
		"maximum":                   {message: unnamed, most: 3 * oneDay, expired: 3 * 24, exhausted: 3 * 24},
		"maximum at the default":    {message: unnamed, most: oneDay, expired: 24, exhausted: 24},
		"maximum, park":             {message: unnamed, most: oneDay, group: proto.GroupSettings{Park: settings.On}, expired: 8 * 24, exhausted: 7 * 24},
		"maximum beyond seven days": {message: unnamed, most: 366 * oneDay, expired: 8 * 24, exhausted: 7 * 24},
	} {
		for _, pushed := range []bool{false, true} {
			for _, fate := range []string{"undelivered", "retrying", "exhausted"} {
				s, hours := c.group, c.expired
				if fate == "exhausted" {
					s.MaxDeliveries, hours = 1, c.exhausted
				}
				l := openBacklog(t, feature.Level10, Options{residentSlots: -1}, proto.GroupSettings{})
				l.do(&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{RetentionMax: c.most}})
				if pushed {
					l.subscribe(s, "")
				} else {
					l.configure(s)
				}
				l.do(copiesOf(1, c.message))
				if fate != "undelivered" {
					ds, _ := l.take(1)
					l.settle(proto.Settle{Op: proto.Release}, ds...)
				}
				want(t, fmt.Sprintf("%s, %s, pushed %t", name, fate, pushed), l.hoursKept(), hours)
				l.close()
			}
		}
	}
}

func TestConsumersDoNotSeeAnExpiredDeadLetter(t *testing.T) {
	l := openBacklog(t, feature.Level10, Options{}, proto.GroupSettings{})
	l.do(copiesOf(1, unnamed))
	ds, _ := l.take(1)
	l.settle(proto.Settle{Op: proto.Release}, ds...)
	l.elapse(2 * oneDay)
	want(t, "fates", l.fates(), "1 parked []")
	want(t, "acknowledgement", l.settle(proto.Settle{Op: proto.Acknowledge}, ds...).Codes[0], errs.MessageNotFound)
	want(t, "by ID", l.do(&proto.ReceiveID{Topic: "t", Group: "g", ID: ds[0].ID, Visibility: time.Minute}).Code, errs.MessageNotFound)
	l.redriveAll()
	l.restart()
	_, bodies := l.take(1)
	want(t, "after a redrive", bodies, "job0")
}

func TestFinalizeKeepsWhatTheGroupIsOwed(t *testing.T) {
	for most, hours := range map[time.Duration]int{0: 8 * 24, 3 * oneDay: 3 * 24} {
		for _, delivered := range []bool{false, true} {
			l := openBacklog(t, feature.Level9, Options{residentSlots: -1}, proto.GroupSettings{Park: settings.Off})
			want(t, "park at level 9", l.info().Settings.Park, settings.Unset)
			l.do(&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{RetentionMax: most}})
			l.do(copiesOf(1, proto.NewMessage{Retention: oneDay}))
			if delivered {
				l.take(1)
			}
			l.restart()
			l.do(&proto.Level{Level: feature.Level10})
			want(t, fmt.Sprint("maximum ", most, ", delivered ", delivered), l.hoursKept(), hours)
		}
	}
}

func TestRescheduleMovesTheExpiry(t *testing.T) {
	for name, c := range map[string]struct {
		named, most, to time.Duration
		// left is the retention that remains when the message is due, or 0 if the reschedule is refused.
		left time.Duration
	}{
		"later":               {to: 5 * oneDay, left: oneDay},
		"earlier":             {to: time.Minute, left: oneDay + 59*time.Minute},
		"beyond seven days":   {to: 8 * oneDay},
		"raised maximum":      {most: 366 * oneDay, to: 90 * oneDay, left: oneDay},
		"to the maximum":      {most: 2 * oneDay, to: 2 * oneDay, left: time.Minute},
		"beyond the maximum":  {most: 2 * oneDay, to: 2*oneDay + time.Second},
		"to the named time":   {named: 2 * time.Hour, to: 2 * time.Hour, left: time.Minute},
		"past the named time": {named: 2 * time.Hour, to: 2*time.Hour + time.Second},
	} {
		l := openBacklog(t, feature.Level10, Options{RecentBytes: -1}, proto.GroupSettings{})
		l.do(&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{RetentionMax: c.most}})
		m, body := proto.NewMessage{Retention: c.named, RetentionDefault: c.named == 0, Delay: time.Hour}, largeBody(limits.PartBytes+1, 1)
		upload := l.do(&proto.UploadOpen{Topic: "t"}).Upload
		for i, p := range parts(body) {
			l.do(&proto.UploadPart{Upload: upload, Number: uint32(i), Data: p})
		}
		published := l.do(commitOf(upload, body, m)).Published
		code := l.do(&proto.Delayed{Topic: "t", ID: published.ID(0), Delay: c.to}).Code
		want(t, name+": refused", code == errs.BadRequest, c.left == 0)
		if c.left == 0 {
			continue
		}
		for _, step := range []time.Duration{c.to - time.Second, time.Second} {
			l.elapse(step)
			l.restart()
			l.checkpoint()
		}
		want(t, name, checkLarge(t, l.testLog, "g", body).ExpiresAt-l.now.Wall, c.left.Milliseconds())
		for range 3 {
			l.elapse(10 * oneDay)
			l.checkpoint()
		}
		want(t, name+": rows", rowCount(t, l.e, store.RowPart, store.RowLargeExpiry, store.RowStaged, store.RowStagedExpiry, store.RowExtended), 0)
	}
}

func TestTopicWithoutAGroupCountsItsLosses(t *testing.T) {
	delayed := unnamed
	delayed.Delay = time.Hour
	publish := copiesOf(2, unnamed)
	for name, c := range map[string]struct {
		level    uint32
		commands []proto.Command
		want     string
	}{
		"never read":  {feature.Level10, []proto.Command{publish, copiesOf(1, proto.NewMessage{Retention: time.Minute})}, "3"},
		"delayed":     {feature.Level10, []proto.Command{copiesOf(1, delayed), &proto.Advance{By: time.Hour}, &proto.Tick{}}, "1"},
		"finalized":   {feature.Level9, []proto.Command{publish, &proto.Level{Level: feature.Level10}}, "2"},
		"level 9":     {feature.Level9, []proto.Command{publish}, "none"},
		"purged":      {feature.Level10, []proto.Command{publish, &proto.Purge{Topic: "t"}}, "none"},
		"read":        {feature.Level10, []proto.Command{publish, &proto.GroupSet{Topic: "t", Group: "g", Create: true}, &proto.GroupDelete{Topic: "t", Group: "g"}}, "none"},
		"as a stream": {feature.Level10, []proto.Command{publish, &proto.StreamAdd{Key: "t", By: proto.AddAuto, Fields: [][]byte{{'f'}, {'v'}}}}, "none"},
	} {
		l := backlogLog{openTest(t, Options{}), t}
		l.initLevel(c.level)
		for _, command := range c.commands {
			want(t, fmt.Sprintf("%s: %T", name, command), l.do(command).Code, errs.OK)
		}
		l.restart()
		l.elapse(20 * oneDay)
		got := "none"
		if a, err := l.e.Query(proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: inventory.UnroutedGroup}); err == nil {
			got = fmt.Sprint(proto.LossCounts(&a.Groups[0].Lost)[proto.LostExpired])
		}
		want(t, name, got, c.want)
		l.close()
	}
}

// The largest group's dead letters are too young to be removed.
func TestSmallGroupDoesNotShedForALargerOne(t *testing.T) {
	l := openBacklog(t, feature.Level10, Options{}, proto.GroupSettings{})
	small := copiesOf(3, proto.NewMessage{RetentionDefault: true, Body: largeBody(2000, 1)})
	small.Topic = "small"
	l.apply(&proto.GroupSet{Topic: "small", Group: "g", Create: true}, small)
	l.elapse(oneDay)
	l.apply(copiesOf(1000, small.Messages[0]))
	l.elapse(oneDay + time.Second)
	room := l.info().ParkedUndeliveredBytes / 2
	want(t, "removed at once", l.do(&proto.Shed{Room: room}).Count, 0)
	l.elapse(time.Minute)
	want(t, "removed later", l.do(&proto.Shed{Room: room}).Count, 503)
	want(t, "lost by the large group", l.info().Lost.Total(), 503)
}

func TestLargestGroupShedsItsUndeliveredDeadLetters(t *testing.T) {
	l := openBacklog(t, feature.Level10, Options{residentSlots: -1, packBytes: 8 << 20}, proto.GroupSettings{})
	var own proto.GroupSettings
	settings.Groups.Find("parkedUndeliveredBytesMax").Set(&own, settings.Value{N: 1 << 30})
	job := proto.NewMessage{RetentionDefault: true, Body: largeBody(2000, 1)}
	for _, c := range []struct {
		topic string
		n     int
		s     proto.GroupSettings
	}{{"t", 1000, proto.GroupSettings{}}, {"small", 100, proto.GroupSettings{}}, {"own", 2000, own}} {
		p := copiesOf(c.n, job)
		p.Topic = c.topic
		l.apply(&proto.GroupSet{Topic: c.topic, Group: "g", Create: true, Settings: &c.s}, p)
	}
	l.take(1)
	l.elapse(2 * oneDay)
	l.checkpoint()
	size := l.info().ParkedUndeliveredBytes / 999
	shed := func(room uint64) (fates string) {
		for l.e.MayShed(room) {
			want(t, "progress", l.do(&proto.Shed{Room: room}).Count > 0, true)
		}
		for _, topic := range []string{"t", "small", "own"} {
			a, _ := l.e.Query(proto.Query{Kind: proto.QueryGroup, Topic: topic, Group: "g"})
			g := a.Groups[0]
			fates += fmt.Sprintf("[%d+%d lost %d]", g.Parked-g.ParkedUndelivered, g.ParkedUndelivered, g.Lost.Total())
		}
		return fates
	}
	want(t, "within the limits", shed(1<<40), "[1+999 lost 0][0+100 lost 0][0+2000 lost 0]")
	l.e.shard.Groups.SharedUndeliveredMax = 500 * size
	want(t, "the shared limit", shed(1<<40), "[1+400 lost 599][0+100 lost 0][0+2000 lost 0]")
	want(t, "the first that is left", l.page(proto.QueryParked, 1, 1).Parked[0].Delivery.Receipt.Offset, 600)
	want(t, "the disk", shed(2000*size), "[1+400 lost 599][0+100 lost 0][0+1500 lost 500]")
	stored := l.e.shard.Store.RowBytes(store.RowKept)
	want(t, "a full disk", shed(0), "[1+0 lost 999][0+0 lost 100][0+0 lost 2000]")
	l.checkpoint()
	if left := l.e.shard.Store.RowBytes(store.RowKept); left > stored/10 {
		t.Errorf("the copies took %d bytes, and still take %d", stored, left)
	}
}

func TestTopicIsNotOverwritten(t *testing.T) {
	for _, line := range []string{
		"set orders x", "setex orders 10 x", "mset orders x other y", "mset other y orders x", "msetex 2 other y orders x", "rename list orders",
		"copy list orders replace", "copy stream orders replace", "rename stream orders", "sort list store orders", "sunionstore orders none",
		"zunionstore orders 1 none", "bitop not orders none",
	} {
		for _, c := range []struct {
			level             uint32
			streamed, refused bool
		}{{feature.Level10, false, true}, {feature.Level10, true, false}, {feature.Level9, false, false}} {
			for _, inScript := range []bool{false, true} {
				l := openTest(t, Options{})
				l.initLevel(c.level)
				l.do(&proto.Publish{Topic: "orders", Messages: []proto.NewMessage{unnamed}})
				l.add("stream", proto.StreamID{Ms: 1}, "f", "v")
				l.call(0, "rpush list 1")
				if c.streamed {
					l.do(&proto.StreamGroup{Op: proto.GroupCreate, Key: "orders", Group: "g", EntriesRead: -1})
				}
				orders := l.e.shard.Topics.ByName["orders"]
				var reply string
				if inScript || strings.HasPrefix(line, "copy stream") { // which only a speculation runs
					replies, commit := l.script(t, line)
					reply = replies[0]
					if commit != nil {
						l.do(commit)
					}
				} else {
					reply = l.call(0, line)
				}
				what := fmt.Sprintf("%s, %+v, in a script %t: %s", line, c, inScript, reply)
				want(t, what, strings.Contains(reply, "WRONGTYPE"), c.refused)
				want(t, what+": the topic is kept", l.e.shard.Topics.ByName["orders"] == orders, c.refused)
				if c.refused {
					want(t, what+": nothing else has changed", l.call(0, "exists other list stream"), l.call(0, "exists list list"))
				}
				l.close()
			}
		}
	}
}

// BenchmarkAbandonedGroup applies entries of one publish each, while a message of that topic expires in each. Every other group has
// a message that expires much later.
func BenchmarkAbandonedGroup(b *testing.B) {
	for _, level := range []uint32{feature.Level9, feature.Level10} {
		for _, others := range []int{0, 10_000} {
			b.Run(fmt.Sprintf("level=%d/others=%d", level, others), func(b *testing.B) {
				l := openTest(b, Options{})
				defer l.close()
				l.apply(&proto.Init{ClusterID: "c", Level: level}, &proto.GroupSet{Topic: "t", Group: "g", Create: true},
					&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{RetentionDefault: time.Minute}})
				for i := range others {
					topic := fmt.Sprint("other", i)
					l.apply(&proto.GroupSet{Topic: topic, Group: "g", Create: true}, &proto.Publish{Topic: topic, Messages: []proto.NewMessage{unnamed}})
				}
				publish := func() {
					l.pass(10 * time.Millisecond)
					l.apply(copiesOf(1, unnamed))
				}
				for range 6000 {
					publish()
				}
				start := cpu(b)
				for b.Loop() {
					publish()
				}
				b.ReportMetric(float64((cpu(b)-start).Nanoseconds())/float64(b.N), "cpu-ns/entry")
			})
		}
	}
}

func TestDisksLimitUndeliveredDeadLetters(t *testing.T) {
	for level, fates := range map[uint32]string{feature.Level10: "8 parked [expired=2]", feature.Level11: "10 parked []"} {
		l := openBacklog(t, level, Options{}, proto.GroupSettings{})
		l.e.shard.Groups.UndeliveredMax = 10_000
		l.do(copiesOf(10, proto.NewMessage{RetentionDefault: true, Body: make([]byte, 1000)}))
		l.elapse(2 * oneDay)
		want(t, "a worker that was stopped", l.fates(), fates)
	}
}

func TestUndeliveredDeadLettersShareACount(t *testing.T) {
	l := openBacklog(t, feature.Level11, Options{}, proto.GroupSettings{})
	l.e.shard.Groups.SharedUndeliveredMax, l.e.shard.Groups.SharedUndeliveredCountMax = 1, 300
	l.do(copiesOf(1000, proto.NewMessage{RetentionDefault: true, Body: make([]byte, 100)}))
	l.elapse(2 * oneDay)
	for l.e.MayShed(1 << 40) {
		want(t, "progress", l.do(&proto.Shed{Room: 1 << 40}).Count > 0, true)
	}
	want(t, "kept", l.info().Parked, 300)
	l.e.ReviewDeadLetters(2 * l.info().ParkedUndeliveredBytes)
	want(t, "share of the room", l.info().ParkedUndeliveredPercent, 50)
}

// shedTo sheds until the dead letters are within their limits.
func (l backlogLog) shedTo(room uint64) {
	l.t.Helper()
	for l.e.MayShed(room) {
		if l.do(&proto.Shed{Room: room}).Count == 0 {
			l.t.Fatal("the dead letters exceed a limit, and none is shed")
		}
	}
}

// parkedIn returns the number of dead letters in each group, which is named as topic/group.
func (l backlogLog) parkedIn(groups ...string) string {
	var parked []int
	for _, name := range groups {
		topic, group, _ := strings.Cut(name, "/")
		a, err := l.e.Query(proto.Query{Kind: proto.QueryGroup, Topic: topic, Group: group})
		want(l.t, name, err, nil)
		parked = append(parked, a.Groups[0].Parked)
	}
	return fmt.Sprint(parked)
}

func TestUndeliveredPayloadsCountOnce(t *testing.T) {
	for level, fates := range map[uint32][2]string{
		feature.Level10: {"[100 100 100 0]", "[100 100 30 0]"},
		feature.Level11: {"[100 100 100 150]", "[100 100 100 130]"},
	} {
		l := openBacklog(t, level, Options{}, proto.GroupSettings{})
		job := proto.NewMessage{RetentionDefault: true, Body: make([]byte, 1000)}
		other := copiesOf(150, job)
		other.Topic = "u"
		l.apply(&proto.GroupSet{Topic: "t", Group: "h", Create: true}, &proto.GroupSet{Topic: "t", Group: "i", Create: true},
			&proto.GroupSet{Topic: "u", Group: "g", Create: true}, copiesOf(100, job), other)
		l.elapse(2 * oneDay)
		size := l.info().ParkedUndeliveredBytes / 100
		shed := func(room uint64) string {
			l.shedTo(room * size)
			return l.parkedIn("t/i", "t/h", "t/g", "u/g")
		}
		if level == feature.Level11 {
			l.e.ReviewDeadLetters(350 * size)
			want(t, "share of the room", l.info().ParkedUndeliveredPercent, 50)
		}
		want(t, "room for all payloads", shed(300), fates[0])
		want(t, "the largest topic loses", shed(230), fates[1])
		if level == feature.Level11 {
			want(t, "each group of a topic loses", shed(60), "[60 60 60 0]")
		}
	}
}

func TestOnlyUndeliveredDeadLettersShareTheCount(t *testing.T) {
	for _, slots := range []int{0, -1} {
		l := openBacklog(t, feature.Level11, Options{residentSlots: slots}, proto.GroupSettings{})
		l.do(copiesOf(100, unnamed))
		ds, _ := l.take(100)
		l.settle(proto.Settle{Op: proto.Reject}, ds...)
		large, many := copiesOf(10, proto.NewMessage{RetentionDefault: true, Body: make([]byte, 10_000)}), copiesOf(50, unnamed)
		large.Topic, many.Topic = "large", "many"
		l.apply(&proto.GroupSet{Topic: "large", Group: "g", Create: true}, &proto.GroupSet{Topic: "many", Group: "g", Create: true},
			copiesOf(1, unnamed), large, many)
		l.elapse(2 * oneDay)
		shed := func(limit uint64) string {
			l.e.shard.Groups.SharedUndeliveredCountMax = limit
			l.shedTo(1 << 40)
			return l.parkedIn("t/g", "large/g", "many/g")
		}
		want(t, "at the limit", shed(61), "[101 10 50]")
		want(t, "the group with the most loses", shed(41), "[101 10 30]")
		l.do(&proto.Parked{Topic: "many", Group: "g", Op: proto.Redrive, Max: 25})
		want(t, "redriven messages do not count", shed(16), "[101 10 5]")
	}
}

func TestGroupsCrowdATopicTogether(t *testing.T) {
	const n, size = 100, 10_000
	for _, same := range []bool{false, true} {
		l := openBacklog(t, feature.Max, Options{}, proto.GroupSettings{})
		l.do(&proto.GroupSet{Topic: "t", Group: "h", Create: true})
		l.do(copiesOf(n, proto.NewMessage{RetentionDefault: true, Body: make([]byte, size)}))
		for _, group := range []string{"g", "h"} {
			for i, d := range l.do(&proto.Receive{Topic: "t", Group: group, Max: n, Visibility: time.Minute}).Deliveries {
				op := proto.Acknowledge
				if i < n/2 == (same || group == "g") {
					op = proto.Reject
				}
				l.do(&proto.Settle{Topic: "t", Group: group, Op: op, Receipts: []proto.Receipt{d.Receipt}})
			}
		}
		_, crowded := l.e.ReviewDeadLetters(n * size * 3 / 4)["t"]
		want(t, "crowded", crowded, !same)
	}
}

func TestSmallDeadLettersDoNotCrowdATopicOfLargeMessages(t *testing.T) {
	const n, size = 200, 1000
	l := openBacklog(t, feature.Max, Options{}, proto.GroupSettings{})
	large := proto.NewMessage{RetentionDefault: true, Body: make([]byte, 500_000)}
	settle := func(op proto.SettleOp, n int, m proto.NewMessage) {
		l.do(copiesOf(n, m))
		ds, _ := l.take(n)
		l.settle(proto.Settle{Op: op}, ds...)
	}
	for range 20 {
		settle(proto.Acknowledge, 1, large)
	}
	settle(proto.Reject, n, proto.NewMessage{RetentionDefault: true, Body: make([]byte, size)})
	check := func(when string, bytes uint64) {
		t.Helper()
		want(t, when+": crowded with room", len(l.e.ReviewDeadLetters(bytes*5/4)), 0)
		want(t, when+": crowded without", len(l.e.ReviewDeadLetters(bytes*3/4)), 1)
	}
	check("before a checkpoint", n*size)
	l.restart()
	check("after a restart", n*size)
	l.elapse(2 * oneDay)
	l.restart()
	check("copied", n*size)
	settle(proto.Reject, 1, large)
	l.checkpoint()
	check("with a large one", n*size+500_000)
}

func TestCopyOfALargeMessageCountsItsParts(t *testing.T) {
	l := openBacklog(t, feature.Max, Options{}, proto.GroupSettings{})
	body, upload := largeBody(limits.PartBytes+1, 1), l.do(&proto.UploadOpen{Topic: "t"}).Upload
	for i, p := range parts(body) {
		l.do(&proto.UploadPart{Upload: upload, Number: uint32(i), Data: p})
	}
	l.do(commitOf(upload, body, proto.NewMessage{RetentionDefault: true}))
	l.do(copiesOf(100, proto.NewMessage{Retention: time.Hour}))
	l.elapse(2 * oneDay)
	l.restart()
	want(t, "size in KiB", l.e.shard.Topics.ByName["t"].DeadLetterSize()>>10, limits.PartBytes>>10)
}

func TestDeadLettersCountInTheSizeOfTheirTopic(t *testing.T) {
	const n, size = 100, 10_000
	l := openBacklog(t, feature.Max, Options{}, proto.GroupSettings{})
	l.do(&proto.GroupSet{Topic: "t", Group: "h", Create: true})
	l.do(copiesOf(n, proto.NewMessage{RetentionDefault: true, Body: make([]byte, size)}))
	l.take(n / 2)
	check := func(when string, bytes uint64) {
		t.Helper()
		a, err := l.e.Query(proto.Query{Kind: proto.QueryTopic, Topic: "t"})
		want(t, when, err, nil)
		sizes, err := l.e.StoredBytes(a.Topics, l.now.Cluster)
		if err != nil || sizes[0] < bytes || sizes[0] > bytes+bytes/20 {
			t.Errorf("%s: %d bytes, want %d: %v", when, sizes[0], bytes, err)
		}
	}
	check("live", n*size)
	l.elapse(2 * oneDay)
	check("expired", n*size)
	l.restart()
	check("copied", n*size)
	want(t, "crowded by all", len(l.e.ReviewDeadLetters(n*size*3/4)), 0)
	want(t, "crowded by the delivered", l.e.ReviewDeadLetters(n * size / 4)["t"].Group, "g")
	l.elapse(8 * oneDay)
	l.checkpoint()
	check("gone", 0)

	l.do(copiesOf(1, proto.NewMessage{Retention: 5 * oneDay, Body: make([]byte, size)}))
	l.do(copiesOf(n, proto.NewMessage{RetentionDefault: true, Body: make([]byte, size)}))
	l.elapse(2 * oneDay)
	l.checkpoint()
	check("behind a live message", (n+1)*size)
}
