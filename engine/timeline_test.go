package engine

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// overwrite changes a byte in the middle of what a pack has, once, and reports whether one had it.
func overwrite(t *testing.T, l *testLog, what []byte) bool {
	t.Helper()
	for n := range packFiles(t, l) {
		f, err := l.o.FS.OpenReadWrite(l.e.shard.Store.Packs.Path(n), vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		data, err := io.ReadAll(f)
		if err != nil {
			t.Fatal(err)
		}
		at := bytes.Index(data, what)
		if at >= 0 {
			at += len(what) / 2
			if _, err := f.WriteAt([]byte{data[at] ^ 1}, int64(at)); err != nil {
				t.Fatal(err)
			}
		}
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
		if at >= 0 {
			return true
		}
	}
	return false
}

// TestVerifyReadsTheDisk: what the memory still has does not hide that the disk has lost it, in one piece or in parts; and whoever
// looks does not take the node out of service.
func TestVerifyReadsTheDisk(t *testing.T) {
	l := openTest(t, Options{FS: vfs.NewMem()})
	defer l.close()
	small, large := bytes.Repeat([]byte("small"), 40), largeBody(3*limits.PartBytes+7, 1)
	ids := map[string]proto.MessageID{"small": l.apply(&proto.Publish{Topic: "t", Messages: messages(time.Hour, string(small))})[0].Published.ID(0)}
	upload := l.apply(&proto.UploadOpen{Topic: "t"})[0].Upload
	for i, p := range parts(large) {
		l.apply(&proto.UploadPart{Upload: upload, Number: uint32(i), Data: p})
	}
	ids["large"] = l.apply(commitOf(upload, large, proto.NewMessage{Retention: time.Hour}))[0].Published.ID(0)
	verify := func(name string) (*proto.Timeline, error) {
		a, err := l.e.Query(proto.Query{Kind: proto.QueryVerify, Topic: "t", ID: ids[name]})
		return a.Timeline, err
	}
	for name, body := range map[string][]byte{"small": small, "large": large} {
		s, err := verify(name)
		if err != nil || s.Bytes != int64(len(body)) || s.CRC != crc32.Checksum(body, proto.Castagnoli) {
			t.Fatalf("%s: %+v, %v", name, s, err)
		}
	}
	if !overwrite(t, l, small) || !overwrite(t, l, parts(large)[2]) {
		t.Fatal("the packs do not have the messages")
	}
	for name := range ids {
		if s, err := verify(name); err == nil || !strings.Contains(err.Error(), "damaged") {
			t.Errorf("%s: %+v, %v", name, s, err)
		}
	}
	key := l.e.shard.Store.Key(store.RowPart, l.e.shard.Topics.ByName["t"].Inc, upload, 1)
	if err := l.e.shard.Store.DB.Delete(key, pebble.NoSync); err != nil {
		t.Fatal(err)
	}
	if s, err := verify("large"); err == nil || !strings.Contains(err.Error(), "part 2 of 4 is missing") {
		t.Errorf("without a part: %+v, %v", s, err)
	}
	if err := l.e.Err(); err != nil {
		t.Errorf("the engine has failed: %v", err)
	}
	if a, err := l.e.Query(proto.Query{Kind: proto.QueryTimeline, Topic: "t", ID: ids["small"]}); err != nil || !bytes.Equal(a.Timeline.Message.Body, small) {
		t.Errorf("what is in memory: %v", err)
	}
}

// TestDelayedPages lists delayed messages page by page: none is left out where a page is full of bytes, or where the due times of
// other topics lie between.
func TestDelayedPages(t *testing.T) {
	l := openTest(t, Options{FS: vfs.NewMem()})
	defer l.close()
	l.apply(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: feature.Max})
	for range 10 {
		p := &proto.Publish{Topic: "t"}
		for range 10 {
			p.Messages = append(p.Messages, proto.NewMessage{Delay: time.Hour, Body: make([]byte, 64<<10)})
		}
		l.apply(p)
	}
	var cancels []proto.Command
	for range proto.BrowseScanMax + 10 { // each in a moment of its own
		l.pass(time.Millisecond)
		p := l.apply(&proto.Publish{Topic: "others", Messages: []proto.NewMessage{{Delay: time.Hour, Body: []byte("x")}}})[0].Published
		cancels = append(cancels, &proto.Delayed{Topic: "others", ID: p.ID(0), Cancel: true})
	}
	l.pass(time.Second)
	last := l.apply(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Delay: time.Hour, Body: []byte("last")}, {Delay: 2 * time.Hour, Body: []byte("moved")}}})[0].Published
	l.apply(&proto.Delayed{Topic: "t", ID: last.ID(1), Delay: time.Hour - time.Second})
	seen := make(map[proto.MessageID]bool)
	var sizes []int
	q := proto.Query{Kind: proto.QueryDelayed, Topic: "t", Max: 1000}
	for more := true; more; {
		a, err := l.e.Query(q)
		if err != nil {
			t.Fatal(err)
		}
		for i := range a.Messages {
			if d := &a.Messages[i]; seen[d.ID] || len(d.Body) == 0 {
				t.Fatalf("%v came twice, or without its %d bytes", d.ID, len(d.Body))
			}
			seen[a.Messages[i].ID] = true
		}
		sizes = append(sizes, len(a.Messages))
		q.After, more = a.Last, a.More
	}
	if len(seen) != 102 || len(sizes) < 3 || sizes[0] < 50 || sizes[0] >= 100 {
		t.Errorf("%d messages in pages of %v", len(seen), sizes)
	}
	l.apply(cancels...)
	for _, more := range []bool{true, false} { // cancelled ones are looked at as well
		a, err := l.e.Query(proto.Query{Kind: proto.QueryDelayed, Topic: "others", Max: 10, After: q.After})
		if err != nil || len(a.Messages) > 0 || a.More != more {
			t.Errorf("%d cancelled messages, more %v: %v", len(a.Messages), a.More, err)
		}
		q.After = a.Last
	}
}

// TestParkReasons: a parked message tells how its last delivery ended, and an error only if that delivery had one.
func TestParkReasons(t *testing.T) {
	l := openTest(t, Options{FS: vfs.NewMem()})
	l.apply(&proto.Publish{Topic: "t", Messages: messages(time.Hour, "lapses", "silent", "fails", "fatal", "stuck")},
		&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 2, Park: settings.On}})
	receive := func() map[string]proto.Receipt {
		t.Helper()
		ds := l.apply(&proto.Receive{Topic: "t", Group: "g", Max: 3, Visibility: time.Minute})[0].Deliveries
		if len(ds) != 3 {
			t.Fatalf("%d were given", len(ds))
		}
		if err := l.e.Load(ds); err != nil {
			t.Fatal(err)
		}
		out := make(map[string]proto.Receipt)
		for i := range ds {
			out[string(ds[i].Body)] = ds[i].Receipt
		}
		return out
	}
	release := func(rc proto.Receipt, reason string) {
		l.apply(&proto.Settle{Topic: "t", Group: "g", Op: proto.Release, Reason: reason, Receipts: []proto.Receipt{rc}})
	}
	// Both protocols take their messages; the first delivery of each ends with an error.
	first := receive()
	read := func() []proto.StreamEntry {
		return l.apply(&proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "t", New: true}}})[0].Stream.Reads[0].Entries
	}
	entries := read()
	if len(entries) != 2 {
		t.Fatalf("%d entries were read", len(entries))
	}
	for _, rc := range first {
		release(rc, "the first time")
	}
	second := receive()
	release(second["fails"], "the second time")
	release(second["silent"], "")
	l.apply(&proto.StreamNack{Key: "t", Group: "g", Mode: proto.NackFatal, IDs: []proto.StreamID{entries[0].ID}, RetryCount: -1})
	for range 2 {
		l.apply(&proto.StreamClaim{Key: "t", Group: "g", Consumer: "d", IDs: []proto.StreamID{entries[1].ID}, Idle: -1, Time: -1, RetryCount: -1})
	}
	l.pass(time.Hour / 2)
	want := []string{`lapses lease_expired "the lease ran out"`, `silent released "released without a reason"`, `fails released "the second time"`,
		`fatal rejected "rejected by the consumer"`, `stuck max_deliveries "claimed once more than the group allows"`}
	check := func(when string) {
		t.Helper()
		a, err := l.e.Query(proto.Query{Kind: proto.QueryParked, Topic: "t", Group: "g", Max: 10, Now: l.now.Cluster})
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, p := range a.Parked {
			got = append(got, fmt.Sprintf("%s %v %q", p.Delivery.Body, p.Reason, p.Error))
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s: %q", when, got)
		}
	}
	check("before anything is tidied")
	l.apply(&proto.Tick{})
	check("tidied")
	l.checkpoint()
	hash := l.fullHash()
	l.close()
	l.open()
	defer l.close()
	if got := l.fullHash(); got != hash {
		t.Errorf("hash is %x, was %x", got, hash)
	}
	check("from the disk")
	if n := l.apply(&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 10, Filter: proto.ParkedFilter{Error: "first"}})[0].Count; n != 0 {
		t.Errorf("%d were selected by the error of an earlier delivery", n)
	}
}

// TestAgeMax: the greatest age of what a group was given is told for a minute at least, and forgotten after two.
func TestAgeMax(t *testing.T) {
	l := openTest(t, Options{FS: vfs.NewMem()})
	defer l.close()
	l.apply(&proto.Publish{Topic: "t", Messages: messages(time.Hour, "a", "b")})
	age := func() time.Duration {
		t.Helper()
		a, err := l.e.Query(proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: "g", Now: l.now.Cluster})
		if err != nil {
			t.Fatal(err)
		}
		return time.Duration(a.Groups[0].AgeMax) * time.Millisecond
	}
	l.pass(90 * time.Second)
	l.apply(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute})
	l.apply(&proto.Publish{Topic: "t", Messages: messages(time.Hour, "c")})
	if got := age(); got != 90*time.Second {
		t.Errorf("at the delivery: %v", got)
	}
	l.pass(59 * time.Second)
	if got := age(); got != 90*time.Second {
		t.Errorf("within the minute: %v", got)
	}
	l.pass(62 * time.Second)
	if got := age(); got != 0 {
		t.Errorf("two minutes later: %v", got)
	}
}

// TestCountMax: the greatest number of deliveries is told while a group has the message, and for a minute at least after that.
func TestCountMax(t *testing.T) {
	l := openTest(t, Options{FS: vfs.NewMem()})
	defer l.close()
	count := func() int64 {
		t.Helper()
		a, err := l.e.Query(proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: "g", Now: l.now.Cluster})
		if err != nil {
			t.Fatal(err)
		}
		return a.Groups[0].CountMax
	}
	l.apply(&proto.Publish{Topic: "t", Messages: messages(time.Hour, "a")})
	var d proto.Delivery
	for n := range int64(3) {
		l.pass(5 * time.Minute)
		d = l.apply(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute})[0].Deliveries[0]
		want(t, "while it is leased", count(), n+1)
	}
	l.apply(&proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge, Receipts: []proto.Receipt{d.Receipt}})
	l.apply(&proto.Publish{Topic: "t", Messages: messages(time.Hour, "b")}, &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Hour})
	l.pass(time.Minute)
	want(t, "a minute after it was acknowledged", count(), 3)
	l.pass(time.Minute)
	want(t, "two minutes after", count(), 1)
}

// TestLookIsAReceive asks for messages by their IDs in every state, first to look and then to take them: both are answered alike.
func TestLookIsAReceive(t *testing.T) {
	l := openTest(t, Options{FS: vfs.NewMem()})
	defer l.close()
	keyed := proto.NewMessage{Retention: time.Hour, Key: "k", Body: []byte("keyed")}
	p := l.apply(&proto.Publish{Topic: "t", Messages: append(messages(time.Hour, "ready", "leased", "routed", "released", "acknowledged", "parked"),
		proto.NewMessage{Retention: time.Hour, Deployment: "x", Body: []byte("of x")}, proto.NewMessage{Retention: time.Hour, Delay: time.Minute, Body: []byte("delayed")}, keyed, keyed)},
		&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 2, Park: settings.On}})[0].Published
	take := func(i int) proto.Receipt {
		return l.apply(&proto.ReceiveID{Topic: "t", Group: "g", ID: p.ID(i), Visibility: time.Minute})[0].Deliveries[0].Receipt
	}
	settle := func(op proto.SettleOp, delay time.Duration, rc proto.Receipt) {
		l.apply(&proto.Settle{Topic: "t", Group: "g", Op: op, Visibility: delay, Receipts: []proto.Receipt{rc}})
	}
	take(1)
	settle(proto.Route, 0, take(2))
	settle(proto.Release, time.Minute, take(3))
	settle(proto.Acknowledge, 0, take(4))
	settle(proto.Release, 0, take(5))
	settle(proto.Release, 0, take(5))
	look := func(group, deployment string, id proto.MessageID) string {
		t.Helper()
		a, err := l.e.Query(proto.Query{Kind: proto.QueryMessage, Topic: "t", Group: group, Deployment: deployment, ID: id, Max: 1})
		switch {
		case err != nil:
			return errs.CodeOf(err).String()
		case a.Refusal != nil:
			return fmt.Sprint(a.Refusal.Code, a.Refusal.RetryAfter, a.Refusal.Original)
		}
		d := a.Messages[0]
		if len(d.Body) == 0 || d.Receipt.Epoch != 0 || d.Receipt.Topic == 0 {
			t.Errorf("shown: %+v", d)
		}
		return fmt.Sprint("count ", d.Count)
	}
	seen := make(map[string]bool)
	both := func(group, deployment string, id proto.MessageID) {
		t.Helper()
		shown := look(group, deployment, id)
		if again := look(group, deployment, id); again != shown {
			t.Errorf("looking changed %q into %q", shown, again)
		}
		r := l.apply(&proto.ReceiveID{Topic: "t", Group: group, Deployment: deployment, ID: id, Visibility: time.Minute})[0]
		given := r.Code.String()
		switch {
		case r.Code == errs.OK:
			given = fmt.Sprint("count ", r.Deliveries[0].Count)
		case r.Code != errs.MessageNotFound:
			given = fmt.Sprint(r.Code, r.RetryAfter, r.Original)
		}
		if given != shown {
			t.Errorf("%v of %s for %q: shown %q, given %q", id, group, deployment, shown, given)
		}
		seen[strings.Fields(given)[0]] = true
	}
	for i := range int(p.Count) {
		both("g", "", p.ID(i))
	}
	both("h", "", p.ID(0))
	both("h", "x", p.ID(1))
	both("h", "x", p.ID(7))
	both("g", "", proto.MessageID{Index: 1, Pos: 99, Kind: proto.KindPlain})
	l.apply(&proto.GroupSet{Topic: "t", Group: "i", Create: true, Settings: &proto.GroupSettings{Paused: true}})
	both("i", "", p.ID(0))
	l.pass(time.Hour)
	l.apply(&proto.Tick{})
	both("h", "", p.ID(0))
	if len(seen) < 8 {
		t.Errorf("answers: %v", seen)
	}
}

// TestTimelineOfParked tells the timeline of a message that has expired for all but a group that has parked it for longer.
func TestTimelineOfParked(t *testing.T) {
	l := openTest(t, Options{FS: vfs.NewMem(), RecentBytes: -1})
	defer l.close()
	p := l.apply(&proto.Publish{Topic: "t", Messages: append(messages(time.Hour, "a"), proto.NewMessage{Retention: time.Hour, Delay: time.Second, Body: []byte("b")})},
		&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.On, ParkedRetention: 48 * time.Hour}},
		&proto.GroupSet{Topic: "t", Group: "h", Create: true})[0].Published
	l.pass(time.Second)
	for _, d := range l.apply(&proto.Receive{Topic: "t", Group: "g", Max: 2, Visibility: time.Minute})[0].Deliveries {
		l.apply(&proto.Settle{Topic: "t", Group: "g", Op: proto.Release, Reason: "no", Receipts: []proto.Receipt{d.Receipt}})
	}
	timeline := func(i int) (*proto.Timeline, errs.Code) {
		a, err := l.e.Query(proto.Query{Kind: proto.QueryTimeline, Topic: "t", ID: p.ID(i), Now: l.now.Cluster})
		return a.Timeline, errs.CodeOf(err)
	}
	check := func(when string) {
		t.Helper()
		listed, err := l.e.Query(proto.Query{Kind: proto.QueryBrowse, Topic: "t", Max: 10, Now: l.now.Cluster, Filter: proto.MessageFilter{Since: testStart.Wall}})
		if m := listed.Messages; err != nil || len(m) != 2 || string(m[0].Body)+string(m[1].Body) != "ab" {
			t.Errorf("%s: listed %+v, %v", when, m, err)
		}
		for i, body := range []string{"a", "b"} {
			s, code := timeline(i)
			if code != errs.OK {
				t.Errorf("%s: %v", when, code)
				continue
			}
			if len(s.Groups) != 1 || s.Groups[0].Group != "g" || s.Groups[0].State != proto.StateParked || s.Groups[0].Error != "no" || string(s.Message.Body) != body ||
				s.Message.ID != p.ID(i) || s.Message.ExpiresAt != testStart.Wall+(48*time.Hour+time.Second).Milliseconds() {
				t.Errorf("%s: %+v", when, s)
			}
		}
	}
	l.pass(time.Hour)
	check("expired")
	l.apply(&proto.Tick{})
	l.checkpoint()
	l.pass(time.Minute)
	l.apply(&proto.Tick{})
	l.checkpoint()
	if n := rowCount(t, l.e, store.RowBlock); n != 0 {
		t.Fatalf("%d blocks are left", n)
	}
	check("removed")
	l.pass(48 * time.Hour)
	l.apply(&proto.Tick{})
	if _, code := timeline(0); code != errs.MessageNotFound {
		t.Errorf("at last: %v", code)
	}
}
