package engine

import (
	"bytes"
	"hash/crc32"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/memfs"
)

// largeBody is a body of n bytes that differs from place to place.
func largeBody(n int, seed byte) []byte {
	b := make([]byte, n)
	x := uint32(seed) + 1
	for i := range b {
		x = x*1664525 + 1013904223
		b[i] = byte(x >> 24)
	}
	return b
}

// crash replaces the engine by one that has of the disk only what was synced.
func (l *testLog) crash(fs *memfs.FS) *memfs.FS {
	l.t.Helper()
	clone := fs.CrashClone(vfs.CrashCloneCfg{})
	l.close()
	l.o.FS = clone
	l.open()
	return clone
}

func rowCount(t *testing.T, e *Engine, kinds ...byte) int {
	t.Helper()
	n := 0
	for _, k := range kinds {
		if err := e.shard.Store.Scan(k, func(_, _ []byte) error { n++; return nil }); err != nil {
			t.Fatal(err)
		}
	}
	return n
}

func parts(body []byte) [][]byte {
	var out [][]byte
	for len(body) > 0 {
		n := min(len(body), limits.PartBytes)
		out = append(out, body[:n])
		body = body[n:]
	}
	return out
}

func commitOf(id uint64, body []byte, m proto.NewMessage) *proto.UploadCommit {
	return &proto.UploadCommit{Upload: id, Message: m, Parts: uint32(len(parts(body))), Bytes: int64(len(body)), CRC: crc32.Checksum(body, proto.Castagnoli)}
}

// checkLarge receives one message for a group and compares its body.
func checkLarge(t *testing.T, l *testLog, group string, body []byte) proto.Delivery {
	t.Helper()
	r := l.apply(&proto.Receive{Topic: "t", Group: group, Max: 1, Visibility: time.Minute})[0]
	if len(r.Deliveries) != 1 {
		t.Fatalf("received %+v", r)
	}
	if err := l.e.Load(r.Deliveries); err != nil {
		t.Fatal(err)
	}
	d := r.Deliveries[0]
	if d.Large == nil || len(d.Body) != 0 || d.Large.Bytes != int64(len(body)) {
		t.Fatalf("delivered %+v", d)
	}
	var got []byte
	for n := range d.Large.Parts {
		p, err := l.e.LoadPart(*d.Large, n)
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, p...)
	}
	if !bytes.Equal(got, body) || crc32.Checksum(got, proto.Castagnoli) != d.Large.CRC {
		t.Fatal("the body came back as another")
	}
	if _, err := l.e.LoadPart(*d.Large, d.Large.Parts); errs.CodeOf(err) != errs.BadRequest {
		t.Fatalf("a part behind the last: %v", err)
	}
	return d
}

// TestUpload sends messages of several sizes in parts, with a crash behind every command and a checkpoint
// somewhere.
func TestUpload(t *testing.T) {
	for _, size := range []int{1, limits.PartBytes - 1, limits.PartBytes, limits.PartBytes + 1, 3*limits.PartBytes + 7} {
		body := largeBody(size, byte(size))
		steps := len(parts(body)) + 2
		for checkpointAt := -1; checkpointAt < steps; checkpointAt++ {
			fs := memfs.New()
			l := openTest(t, Options{FS: fs, RecentBytes: -1, MemTableBytes: 1 << 20})
			step := 0
			do := func(c proto.Command) proto.Result {
				t.Helper()
				r := l.apply(c)[0]
				if r.Code != errs.OK {
					t.Fatalf("size %d: %T gave %v", size, c, r.Code)
				}
				if step == checkpointAt {
					l.checkpoint()
				}
				step++
				want := l.fullHash()
				fs = l.crash(fs)
				if got := l.fullHash(); got != want {
					t.Fatalf("size %d, checkpoint at %d, step %d: hash %x, was %x", size, checkpointAt, step, got, want)
				}
				return r
			}
			id := do(&proto.UploadOpen{Topic: "t"}).Upload
			for i, p := range parts(body) {
				do(&proto.UploadPart{Upload: id, Number: uint32(i), Data: p})
			}
			r := do(commitOf(id, body, proto.NewMessage{ContentType: "video/mp4", Retention: time.Hour}))
			if r.Published.Count != 1 || r.Published.ID(0).Kind != proto.KindPlain {
				t.Fatalf("published %+v", r.Published)
			}
			if d := checkLarge(t, l, "g", body); d.ContentType != "video/mp4" || d.ID != r.Published.ID(0) {
				t.Fatalf("delivered %+v", d)
			}
			l.pass(2 * time.Hour)
			l.apply(&proto.Tick{})
			l.checkpoint()
			if n := rowCount(t, l.e, store.RowPart, store.RowUpload, store.RowLargeExpiry, store.RowBlock); n != 0 {
				t.Errorf("size %d: %d rows are left after the message has expired", size, n)
			}
			l.close()
		}
	}
}

// TestUploadRefusals: what does not fit is refused and changes nothing; what is broken off leaves nothing.
func TestUploadRefusals(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	expect := func(want errs.Code, c proto.Command) proto.Result {
		t.Helper()
		r := l.apply(c)[0]
		if r.Code != want {
			t.Fatalf("%T gave %v, want %v", c, r.Code, want)
		}
		return r
	}
	full, short := largeBody(limits.PartBytes, 1), []byte("short")
	body := append(append([]byte(nil), full...), short...)
	expect(errs.UploadNotFound, &proto.UploadPart{Upload: 99, Data: short})
	expect(errs.UploadNotFound, commitOf(99, short, proto.NewMessage{}))
	expect(errs.UploadNotFound, &proto.UploadAbort{Upload: 99})
	id := expect(errs.OK, &proto.UploadOpen{Topic: "t"}).Upload
	expect(errs.Conflict, &proto.UploadPart{Upload: id, Number: 1, Data: short})
	expect(errs.BadRequest, &proto.UploadPart{Upload: id})
	expect(errs.BadRequest, &proto.UploadPart{Upload: id, Data: make([]byte, limits.PartBytes+1)})
	expect(errs.OK, &proto.UploadPart{Upload: id, Data: full})
	expect(errs.OK, &proto.UploadPart{Upload: id, Data: full}) // again
	expect(errs.OK, &proto.UploadPart{Upload: id, Number: 1, Data: short})
	expect(errs.Conflict, &proto.UploadPart{Upload: id, Number: 2, Data: short})
	expect(errs.Conflict, commitOf(id, short, proto.NewMessage{}))
	wrong := commitOf(id, body, proto.NewMessage{})
	wrong.CRC++
	expect(errs.Conflict, wrong)
	expect(errs.BadRequest, commitOf(id, body, proto.NewMessage{Delay: 2 * time.Hour, Retention: time.Hour}))
	expect(errs.BadRequest, &proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Large: &proto.Large{Upload: id, Parts: 2, Bytes: int64(len(body))}}}})
	expect(errs.OK, &proto.UploadAbort{Upload: id})
	expect(errs.UploadNotFound, commitOf(id, body, proto.NewMessage{}))

	// Deadlines count from the last part; NextTick tells of them.
	id = expect(errs.OK, &proto.UploadOpen{Topic: "t"}).Upload
	l.pass(50 * time.Second)
	expect(errs.OK, &proto.UploadPart{Upload: id, Data: short})
	if at, ok := l.e.NextTick(); !ok || at != l.now.Cluster+60_000 {
		t.Fatalf("next tick at %d, %v", at, ok)
	}
	l.pass(59 * time.Second)
	expect(errs.Conflict, &proto.UploadPart{Upload: id, Number: 1, Data: short})
	l.pass(time.Second)
	expect(errs.UploadNotFound, commitOf(id, short, proto.NewMessage{}))
	if at, ok := l.e.NextTick(); ok {
		t.Fatalf("next tick at %d with nothing to wait for", at)
	}

	// The topic's and the cluster's bounds.
	l.apply(&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{MessageBytesMax: 10, DepthMax: 1}})
	id = expect(errs.OK, &proto.UploadOpen{Topic: "t"}).Upload
	expect(errs.MessageTooLarge, &proto.UploadPart{Upload: id, Data: []byte("eleven bytes")})
	expect(errs.OK, &proto.UploadPart{Upload: id, Data: short})
	expect(errs.OK, &proto.Publish{Topic: "t", Messages: messages(time.Minute, "x")})
	expect(errs.TopicFull, commitOf(id, short, proto.NewMessage{}))
	l.pass(30 * time.Second)
	l.apply(&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{}})
	expect(errs.OK, commitOf(id, short, proto.NewMessage{Retention: time.Minute, Delay: 10 * time.Second}))
	l.pass(10 * time.Second)
	l.apply(&proto.Tick{})
	l.apply(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute})
	if d := checkLarge(t, l, "g", short); d.ID.Kind != proto.KindDelayed {
		t.Fatalf("delivered %+v", d)
	}
	for range limits.UploadsPerNodeMax {
		expect(errs.OK, &proto.UploadOpen{Topic: "t"})
	}
	expect(errs.TooManyUploads, &proto.UploadOpen{Topic: "t"})
	l.pass(time.Minute)
	id = expect(errs.OK, &proto.UploadOpen{Topic: "t"}).Upload
	l.apply(&proto.TopicDelete{Topic: "t"})
	expect(errs.UploadNotFound, &proto.UploadPart{Upload: id, Data: short})
	l.pass(time.Hour)
	l.apply(&proto.Tick{})
	l.checkpoint()
	if n := rowCount(t, l.e, store.RowPart, store.RowUpload, store.RowLargeExpiry); n != 0 {
		t.Errorf("%d rows are left", n)
	}
}

// TestUploadKeys: the key is looked up when the upload begins and decided when it is committed.
func TestUploadKeys(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	body := largeBody(limits.PartBytes+1, 3)
	send := func(id uint64) proto.Result {
		t.Helper()
		for i, p := range parts(body) {
			l.apply(&proto.UploadPart{Upload: id, Number: uint32(i), Data: p})
		}
		r := l.apply(commitOf(id, body, proto.NewMessage{Key: "k", Retention: time.Hour}))[0]
		if r.Code != errs.OK {
			t.Fatalf("commit gave %v", r.Code)
		}
		return r
	}
	a := l.apply(&proto.UploadOpen{Topic: "t", Key: "k"})[0].Upload
	b := l.apply(&proto.UploadOpen{Topic: "t", Key: "k"})[0].Upload
	if a == 0 || b == 0 {
		t.Fatal("two uploads of one key did not both begin")
	}
	first, second := send(b), send(a)
	if id := second.Published.ID(0); id.Kind != proto.KindDuplicate || id.Original() != first.Published.ID(0) {
		t.Fatalf("the second is %+v", id)
	}
	r := l.apply(&proto.UploadOpen{Topic: "t", Key: "k"})[0]
	if r.Upload != 0 || r.Code != errs.OK || r.Published.ID(0).Original() != first.Published.ID(0) {
		t.Fatalf("the third began: %+v", r)
	}
	checkLarge(t, l, "g", body)
	l.checkpoint()
	if n := rowCount(t, l.e, store.RowPart); n != 2 {
		t.Errorf("%d parts are stored, want those of one message", n)
	}
	// A purge takes the message's parts and leaves those of an upload under way.
	c := l.apply(&proto.UploadOpen{Topic: "t"})[0].Upload
	l.apply(&proto.UploadPart{Upload: c, Data: body[:limits.PartBytes]})
	l.apply(&proto.Purge{Topic: "t"})
	l.checkpoint()
	if n := rowCount(t, l.e, store.RowPart); n != 1 {
		t.Errorf("%d parts are stored after the purge, want that of the upload", n)
	}
	l.apply(&proto.UploadPart{Upload: c, Number: 1, Data: body[limits.PartBytes:]})
	if r := l.apply(commitOf(c, body, proto.NewMessage{Key: "k"})); r[0].Code != errs.OK || r[0].Published.Kinds != nil {
		t.Fatalf("commit after the purge: %+v", r[0])
	}
	checkLarge(t, l, "g", body)
}

// TestUploadSession: an upload ends with the session it was begun in.
func TestUploadSession(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	in := l.apply(&proto.OpenSession{Node: "n1", Nonce: 1})[0].Session
	var eb proto.EntryBuilder
	eb.Reset(1, l.now, 0)
	eb.Add(in, 1, 1, (&proto.UploadOpen{Topic: "t"}).AppendTo(nil))
	id := l.append(logEntry{data: eb.Bytes()})[0].Upload
	if r := l.apply(&proto.UploadPart{Upload: id, Data: []byte("x")}); r[0].Code != errs.OK {
		t.Fatal(r[0].Code)
	}
	l.apply(&proto.OpenSession{Node: "n1", Nonce: 2}) // the node has started anew
	if r := l.apply(&proto.UploadPart{Upload: id, Number: 1, Data: []byte("x")}); r[0].Code != errs.UploadNotFound {
		t.Fatalf("the upload of a closed session took a part: %v", r[0].Code)
	}
	l.checkpoint()
	if n := rowCount(t, l.e, store.RowPart, store.RowUpload); n != 0 {
		t.Errorf("%d rows are left", n)
	}
}

// TestUploadLeavesNoTopic: the leader is told of a topic that was made for an upload which came to nothing, unless somebody else has used it,
// and what it then does takes nothing along.
func TestUploadLeavesNoTopic(t *testing.T) {
	publish := &proto.Publish{Topic: "t", Messages: messages(time.Hour, "x")}
	for name, c := range map[string]struct {
		before, during, after proto.Command
		told, gone            bool
	}{
		"unused":       {told: true, gone: true},
		"old":          {before: &proto.TopicSet{Topic: "t", Create: true}},
		"asked for":    {during: &proto.TopicSet{Topic: "t", Create: true}},
		"published":    {during: publish},
		"received":     {during: &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Second}},
		"too late":     {after: publish, told: true},
		"delayed":      {after: &proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Delay: time.Minute, Retention: time.Hour}}}, told: true},
		"tried on":     {after: &proto.UploadOpen{Topic: "t"}, told: true},
		"set":          {after: &proto.TopicSet{Topic: "t", Create: true}, told: true},
		"with a group": {after: &proto.GroupSet{Topic: "t", Group: "g", Create: true}, told: true},
		"waited for":   {after: &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Second}, told: true},
	} {
		l := openTest(t, Options{FS: vfs.NewMem()})
		l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: feature.Level2})
		do := func(c proto.Command) {
			if c != nil {
				l.do(c)
			}
		}
		do(c.before)
		first, second := l.do(&proto.UploadOpen{Topic: "t"}).Upload, l.do(&proto.UploadOpen{Topic: "t"}).Upload
		do(c.during)
		l.do(&proto.UploadAbort{Upload: first})
		want(t, name+": while there is another upload", len(l.fx.Unused), 0)
		l.do(&proto.UploadPart{Upload: second, Data: []byte("x")})
		l.pass(limits.UploadIdleMax)
		l.do(&proto.Tick{})
		unused := slices.Clone(l.fx.Unused)
		want(t, name+": told", len(unused) == 1, c.told)
		do(c.after)
		for _, w := range unused {
			l.apply(&proto.Exec{Ops: []proto.ExecOp{{Command: &proto.KeyDelete{Keys: []string{w.Key}}}}, Watches: []proto.Watch{w}})
		}
		want(t, name+": gone", l.e.shard.Topics.ByName["t"] == nil, c.gone)
		l.close()
	}
}

// TestPartsAreNotKept: small messages that come in one entry with parts are kept in memory, and the parts are not.
func TestPartsAreNotKept(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	id := l.apply(&proto.UploadOpen{Topic: "t"})[0].Upload
	var eb proto.EntryBuilder
	eb.Reset(1, l.now, 0)
	for _, c := range []proto.Command{
		&proto.Publish{Topic: "t", Messages: messages(time.Hour, "a", "b")}, &proto.UploadPart{Upload: id, Data: largeBody(limits.PartBytes, 1)},
		&proto.Publish{Topic: "u", Messages: messages(time.Hour, "c")}, &proto.UploadPart{Upload: id, Number: 1, Data: []byte("end")},
		&proto.Publish{Topic: "t", Messages: messages(time.Hour, "d", "e")},
	} {
		eb.Add(0, 0, 0, c.AppendTo(nil))
	}
	entry := eb.Bytes()
	l.append(logEntry{data: entry})
	if n := l.e.shard.Topics.RecentBytes; n == 0 || n > 1<<10 {
		t.Errorf("%d bytes are kept of an entry of %d", n, len(entry))
	}
	// Without the files only what is in memory can be read.
	l.e.shard.Store.Packs.Close()
	for topic, want := range map[string]string{"t": "abde", "u": "c"} {
		got := drain(t, l, topic, "g")
		for body := range strings.SplitSeq(want, "") {
			if got[body] != 1 {
				t.Errorf("%s: %v", topic, got)
			}
		}
	}
}

// TestPartPacks: what the parts of large messages took is given back when the messages are gone, also where others of
// the same pack live on, and those are read as before.
//
//tier:concurrent
func TestPartPacks(t *testing.T) {
	fs := memfs.New()
	l := openTest(t, Options{FS: fs, RecentBytes: -1, packBytes: 1 << 20})
	send := func(retention time.Duration, body []byte) {
		t.Helper()
		id := l.apply(&proto.UploadOpen{Topic: "t"})[0].Upload
		for i, p := range parts(body) {
			l.apply(&proto.UploadPart{Upload: id, Number: uint32(i), Data: p})
		}
		if r := l.apply(commitOf(id, body, proto.NewMessage{Retention: retention}))[0]; r.Code != errs.OK {
			t.Fatal(r.Code)
		}
	}
	kept := largeBody(limits.PartBytes+1, 9)
	for i := range 6 {
		send(time.Minute, largeBody(3*limits.PartBytes, byte(i)))
		if i == 2 {
			send(24*time.Hour, kept)
		}
	}
	aborted := l.apply(&proto.UploadOpen{Topic: "t"})[0].Upload
	l.apply(&proto.UploadPart{Upload: aborted, Data: largeBody(limits.PartBytes, 8)})
	l.checkpoint()
	before := packTotal(t, l)
	if before < 20*limits.PartBytes {
		t.Fatalf("%d bytes are stored", before)
	}
	look := func() { l.pass(2 * time.Minute); l.apply(&proto.Tick{}); l.checkpoint() }
	look() // removes the rows
	look() // finds what they leave
	if after := packTotal(t, l); after > 3*limits.PartBytes {
		t.Errorf("%d bytes are left of %d, %d of them live", after, before, len(kept))
	}
	l.crash(fs)
	checkLarge(t, l, "g", kept)
	l.pass(25 * time.Hour)
	look()
	look()
	if after := packTotal(t, l); after != 0 {
		t.Errorf("%d bytes are left of what has expired", after)
	}
	send(time.Hour, kept)
	checkLarge(t, l, "g", kept)
	l.close()
}
