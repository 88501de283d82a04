package engine

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/internal/checkpoint"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// segmentLog is a log in which payloads may stay. An entry is written when it is asked for the first time, which is early enough
// for who knows it already, and a segment that nobody keeps any more is written over at once.
type segmentLog struct {
	fs    vfs.FS
	entry func(index uint64) []byte
	limit int64 // size of a segment

	mu        sync.Mutex
	file      vfs.File
	size      int64
	segment   uint64
	locations map[uint64]logLocation
	names     map[string]uint64 // those given to segments
	// Counters of what was asked.
	linked, recycled int
}

type logLocation struct {
	segment uint64
	offset  int64
}

const segmentDir = "log"

func (l *segmentLog) path(segment uint64) string {
	return l.fs.PathJoin(segmentDir, fmt.Sprint(segment))
}

// Link implements Log.
func (l *segmentLog) Link(index, have uint64, link string) (segment uint64, offset int64, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	at, ok := l.locations[index]
	if !ok {
		if at, err = l.write(index); err != nil {
			return 0, 0, err
		}
	}
	if at.segment != have {
		l.linked++
		if l.names == nil {
			l.names = make(map[string]uint64)
		}
		l.names[link] = at.segment
		err = l.fs.Link(l.path(at.segment), link)
	}
	return at.segment, at.offset, err
}

func (l *segmentLog) write(index uint64) (logLocation, error) {
	if l.file == nil || l.size >= l.limit {
		if l.file != nil {
			if err := errors.Join(l.file.Close(), l.reuse(l.segment)); err != nil {
				return logLocation{}, err
			}
		}
		l.segment++
		if err := l.fs.MkdirAll(segmentDir, 0o700); err != nil {
			return logLocation{}, err
		}
		_ = l.fs.Remove(l.path(l.segment)) // of an earlier log
		f, err := l.fs.OpenReadWrite(l.path(l.segment), vfs.WriteCategoryUnspecified)
		if err != nil {
			return logLocation{}, err
		}
		if _, err := f.WriteAt(make([]byte, l.limit), 0); err != nil { // segments have their size from the start
			return logLocation{}, err
		}
		l.file, l.size = f, 0
	}
	head := fmt.Sprintf("<entry %d>", index)
	b := append([]byte(head), l.entry(index)...)
	at := logLocation{l.segment, l.size + int64(len(head))}
	if _, err := l.file.WriteAt(b, l.size); err != nil {
		return at, err
	}
	l.size += int64(len(b))
	if l.locations == nil {
		l.locations = make(map[uint64]logLocation)
	}
	l.locations[index] = at
	return at, l.file.Sync()
}

// Recycle implements Log.
func (l *segmentLog) Recycle(name string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.recycled++
	segment, known := l.names[name]
	delete(l.names, name)
	if err := l.fs.Remove(name); err != nil || !known || segment == l.segment {
		return err
	}
	return l.reuse(segment)
}

// reuse writes over a segment that is not written to any more, unless somebody keeps it. Entries of it that are asked for again are written again.
func (l *segmentLog) reuse(segment uint64) error {
	if slices.Contains(slices.Collect(maps.Values(l.names)), segment) {
		return nil
	}
	maps.DeleteFunc(l.locations, func(_ uint64, at logLocation) bool { return at.segment == segment })
	f, err := l.fs.OpenReadWrite(l.path(segment), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	st, err := f.Stat()
	if err == nil {
		_, err = f.WriteAt([]byte(strings.Repeat("recycled", int(st.Size()/8+1)))[:st.Size()], 0)
	}
	return errors.Join(err, f.Close())
}

func (l *segmentLog) close() {
	if l != nil && l.file != nil {
		_ = l.file.Close()
	}
}

// stays gives a workload's engine a log in which payloads stay, in half of the cases.
func (w *workload) stays(o *Options, rng *rand.Rand) *segmentLog {
	o.Log = nil
	if rng.IntN(2) == 0 {
		return nil
	}
	return w.log(o, rng)
}

// log gives a workload's engine a log in which payloads stay.
func (w *workload) log(o *Options, rng *rand.Rand) *segmentLog {
	l := &segmentLog{fs: o.FS, entry: func(index uint64) []byte { return w.entries[index-1].data }, limit: int64(1+rng.IntN(40)) << 10}
	o.Log, o.InLogBytes = l, 1+rng.Int64N(1500)
	return l
}

// inLogTest opens an engine whose payloads stay in the log.
func inLogTest(t *testing.T, o Options) (*testLog, *segmentLog) {
	t.Helper()
	o.FS = vfs.NewMem()
	s := &segmentLog{fs: o.FS, limit: 16 << 10}
	o.Log = s
	l := openTest(t, o)
	s.entry = func(index uint64) []byte { return l.entries[index-1].data }
	t.Cleanup(s.close)
	return l, s
}

// TestPayloadsStayInTheLog: what is large stays in the log's segments, which are kept as long as something of it lives, and is read from
// there by whoever asks late.
func TestPayloadsStayInTheLog(t *testing.T) {
	l, s := inLogTest(t, Options{RecentBytes: -1, CacheBytes: 1, InLogBytes: 1000})
	want := map[string]int{}
	entry := func(n int, retention time.Duration) {
		var cmds []proto.Command
		for i := range n { // one message a command, as publishers send them
			body := fmt.Sprintf("%d-%d-%s", l.next(), i, strings.Repeat("x", 300+i%3))
			want[body] = 1
			cmds = append(cmds, &proto.Publish{Topic: "t", Messages: messages(retention, body)}, &proto.Tick{})
		}
		l.apply(cmds...)
	}
	for i := range 40 {
		entry(30, time.Duration(1+i/20)*time.Minute)
		entry(2, time.Minute) // small ones are copied
	}
	l.checkpoint()
	inLog, copied := 0, 0
	for _, k := range l.e.shard.Store.Packs.Durable() {
		if k.InLog {
			inLog++
		} else {
			copied++
		}
	}
	if inLog < 5 || inLog != s.linked || copied != 1 {
		t.Fatalf("%d packs are segments, %d were linked, %d are not", inLog, s.linked, copied)
	}
	check := func(group string, n int) {
		t.Helper()
		got := drain(t, l, "t", group)
		for body, times := range got {
			if times != 1 || want[body] != 1 {
				t.Fatalf("%.20q came %d times", body, times)
			}
		}
		if len(got) != n {
			t.Fatalf("%d messages came instead of %d", len(got), n)
		}
	}
	check("before", 40*32)
	l.close()
	l.open()
	check("after a restart", 40*32)
	l.pass(61 * time.Second)
	l.apply(&proto.Tick{})
	l.checkpoint()
	if s.recycled == 0 {
		t.Fatal("no segment was given back")
	}
	check("later", 20*30)
	l.pass(61 * time.Second)
	l.apply(&proto.Tick{})
	l.checkpoint()
	if n := packTotal(t, l); n != 0 {
		t.Fatalf("%d bytes are kept of what has expired", n)
	}
	l.close()
}

// TestSegmentsAreRewritten: a segment of which little is alive is not kept for that.
//
//tier:concurrent
func TestSegmentsAreRewritten(t *testing.T) {
	l, s := inLogTest(t, Options{RecentBytes: -1, CacheBytes: 1, InLogBytes: 1000, packBytes: 4 << 10})
	for i := range 40 {
		l.apply(&proto.Publish{Topic: "long", Messages: messages(time.Hour, fmt.Sprint(i, strings.Repeat("l", 1100)))},
			&proto.Publish{Topic: "short", Messages: messages(time.Minute, strings.Repeat("s", 3000))})
	}
	l.checkpoint()
	l.pass(2 * time.Minute)
	disk := l.o.FS.(*vfs.MemFS)
	disk.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 2000})
	l.apply(&proto.Tick{})
	l.checkpoint()
	if s.recycled > 0 {
		t.Fatalf("%d segments were rewritten on a full disk", s.recycled)
	}
	disk.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1 << 30})
	l.pass(time.Minute)
	checkpoints, most := 0, int64(0)
	for s.recycled < s.linked-1 { // the last one goes on
		before, had := packTotal(t, l), s.recycled
		l.apply(&proto.Tick{})
		l.checkpoint()
		checkpoints++
		if s.recycled == had {
			t.Fatalf("%d of %d segments were given back, and no more", s.recycled, s.linked)
		}
		most = max(most, packTotal(t, l)-before+int64(s.recycled-had)*s.limit)
	}
	if checkpoints < 2 || most > 2*pack.RewriteMax*l.o.packBytes {
		t.Errorf("%d checkpoints, one of which copied %d bytes", checkpoints, most)
	}
	if n := packTotal(t, l); n > 100_000 {
		t.Fatalf("%d bytes are kept for 45 000", n)
	}
	if got := drain(t, l, "long", "g"); len(got) != 40 {
		t.Fatalf("%d messages came", len(got))
	}
	l.close()
}

// TestSegmentExpiry: a checkpoint tells how long a segment is needed, also if what lives longest stands before what was there already, as it may
// when the log has moved entries.
func TestSegmentExpiry(t *testing.T) {
	l, s := inLogTest(t, Options{RecentBytes: -1, InLogBytes: 1000})
	publish := func(at int64, retention time.Duration, size int) {
		s.size = at
		l.apply(&proto.Publish{Topic: "t", Messages: messages(retention, strings.Repeat("x", size))})
		l.checkpoint()
	}
	publish(0, time.Minute, 1000)
	publish(14_000, time.Minute, 1000)
	publish(2000, time.Hour, 10_000) // more than half of the segment, which is not rewritten then
	l.close()
	l.open()
	l.pass(2 * time.Minute)
	l.apply(&proto.Tick{})
	l.checkpoint()
	if got := drain(t, l, "t", "g"); len(got) != 1 {
		t.Fatalf("%d messages came", len(got))
	}
	l.close()
}

// TestPartsStayInTheLog: the parts of large messages do as well, and go with the message.
func TestPartsStayInTheLog(t *testing.T) {
	l, s := inLogTest(t, Options{RecentBytes: -1})
	body := largeBody(3*limits.PartBytes+40_000, 3)
	id := l.apply(&proto.UploadOpen{Topic: "t"})[0].Upload
	for i, p := range parts(body) {
		l.apply(&proto.UploadPart{Upload: id, Number: uint32(i), Data: p})
	}
	l.apply(commitOf(id, body, proto.NewMessage{Retention: time.Minute}))
	l.checkpoint()
	if n := int64(len(body)); packTotal(t, l) > n+n/8 || s.linked == 0 {
		t.Fatalf("%d bytes in packs, %d segments linked", packTotal(t, l), s.linked)
	}
	l.close()
	l.open()
	ds := l.apply(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute})[0].Deliveries
	if err := l.e.Load(ds); err != nil {
		t.Fatal(err)
	}
	var got []byte
	for n := range ds[0].Large.Parts {
		p, err := l.e.LoadPart(*ds[0].Large, n)
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, p...)
	}
	if string(got) != string(body) {
		t.Fatal("the body is another one")
	}
	for range 2 { // the first looks, the second removes
		l.pass(2 * time.Minute)
		l.apply(&proto.Tick{})
		l.checkpoint()
	}
	if n := packTotal(t, l); n != 0 {
		t.Fatalf("%d bytes are kept of what has expired", n)
	}
	l.close()
}

// TestWithoutLinks: where files cannot have two names, everything is copied, and other nodes can be brought up to date all the same.
func TestWithoutLinks(t *testing.T) {
	for _, err := range []error{syscall.EPERM, syscall.EOPNOTSUPP} {
		t.Run(err.Error(), func(t *testing.T) { testWithoutLinks(t, err) })
	}
}

func testWithoutLinks(t *testing.T, refusal error) {
	disk := vfs.NewMem()
	fs := withoutLinks{disk, refusal}
	s := &segmentLog{fs: fs, limit: 16 << 10}
	l := openTest(t, Options{FS: fs, RecentBytes: -1, InLogBytes: 1, Log: s})
	s.entry = func(index uint64) []byte { return l.entries[index-1].data }
	for i := range 5 {
		l.apply(&proto.Publish{Topic: "t", Messages: messages(time.Hour, fmt.Sprint(i))})
	}
	l.checkpoint()
	disk.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1000})
	if x, err := l.e.Export(); err == nil {
		t.Errorf("%d files were copied on a full disk", len(x.Files))
	}
	disk.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1 << 30})
	other := openTest(t, Options{})
	if err := install(other.e, l.e, new(atomic.Uint64)); err != nil {
		t.Fatal(err)
	}
	other.entries = slices.Clone(l.entries)
	for _, l := range []*testLog{l, other} {
		if got := drain(t, l, "t", "g"); len(got) != 5 {
			t.Errorf("%d messages came", len(got))
		}
		l.close()
	}
	s.close()
}

// withoutLinks refuses as file systems do that have no links.
type withoutLinks struct {
	vfs.FS
	err error
}

func (f withoutLinks) Link(string, string) error { return f.err }

// TestSegmentsBesideApply: what is alive in a segment is counted beside Apply, and the next entry may be in the same one. It stays if the log still
// writes to it, and if it has got anything meanwhile: an entry that was moved there may stand before all others.
//
//tier:concurrent
func TestSegmentsBesideApply(t *testing.T) {
	l, s := inLogTest(t, Options{RecentBytes: -1, InLogBytes: 1000})
	publish := func(at int64) {
		s.size = at
		l.apply(&proto.Publish{Topic: "t", Messages: messages(time.Minute, strings.Repeat("x", 1000))})
	}
	stays := func(what string, counted uint64) {
		t.Helper()
		if victims, err := checkpoint.PacksToRewrite(l.e.shard.Uploads, l.e.shard.Store.Packs.BeginScan(), l.now.Cluster, counted); len(victims) > 0 || err != nil {
			t.Errorf("%s: %v would go, %v", what, victims, err)
		}
	}
	publish(14_000)
	l.checkpoint()
	counted, _ := l.e.Applied()
	stays("the log writes to it", counted)
	publish(2000)
	publish(s.limit) // begins another one
	stays("there is something new", counted)
	l.close()
}

// TestSegmentIsKeptAgain: when all has expired that was in the segment to which the log writes, that is given back, and kept again for what comes next.
func TestSegmentIsKeptAgain(t *testing.T) {
	l, s := inLogTest(t, Options{RecentBytes: -1, InLogBytes: 1000})
	for range 3 {
		l.apply(&proto.Publish{Topic: "t", Messages: messages(time.Minute, strings.Repeat("x", 1000))})
		if got := drain(t, l, "t", fmt.Sprint(s.linked)); len(got) != 1 {
			t.Fatalf("%d messages came", len(got))
		}
		l.checkpoint()
		l.pass(2 * time.Minute)
		l.apply(&proto.Tick{})
		l.checkpoint()
	}
	if s.linked != 3 || s.recycled != 3 || s.segment != 1 {
		t.Errorf("%d segments were kept %d times and given back %d times", s.segment, s.linked, s.recycled)
	}
	l.close()
}
