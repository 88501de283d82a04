package wal

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/wal/disk"
	"tercet.dev/tercet/wal/disk/sim"
)

// fullCount is how many crash points the full run tries.
const fullCount = 10_000

// campaign reports whether the full counts are asked for, as `make test-all` does.
func campaign() bool {
	return os.Getenv("TERCET_CAMPAIGN") != "" || os.Getenv("TERCET_TEST_ALL") == "1"
}

// points returns how many crash points to try: a small sample, the full count in a campaign, or as many as
// TERCET_CAMPAIGN says if that is more than 1.
func points(t testing.TB, sample int) int {
	if !campaign() {
		return sample
	}
	v := os.Getenv("TERCET_CAMPAIGN")
	if v == "" || v == "1" {
		return fullCount
	}
	n, err := strconv.Atoi(v)
	if err != nil || n <= 0 {
		t.Fatalf("TERCET_CAMPAIGN=%q is not a positive number", v)
	}
	return n
}

// opKind is one step in the life of a log as the model sees it: what one record does.
type opKind uint8

const (
	opEntry opKind = iota
	opTruncate
	opReset
	opStable
	// opPrefix is a prefix truncation. It has no record: it may be lost alone, and is never the reason for a difference.
	opPrefix
)

// op is a step, in the order of the stream.
type op struct {
	kind  opKind
	shard uint16
	index uint64
	term  uint64
	data  string
	ext   string
	key   string
	lsn   LSN // durable when this is
}

// modelShard is what a shard amounts to after some steps.
type modelShard struct {
	first, next uint64 // first is that of the log as it was used; prefix truncations may be lost
	entries     map[uint64]op
	stable      map[string]string
}

// model is a log that forgets nothing.
type model struct {
	shards map[uint16]*modelShard
}

func newModel() *model { return &model{shards: make(map[uint16]*modelShard)} }

func (m *model) shard(id uint16) *modelShard {
	s := m.shards[id]
	if s == nil {
		s = &modelShard{entries: make(map[uint64]op), stable: make(map[string]string)}
		m.shards[id] = s
	}
	return s
}

func (m *model) clone() *model {
	out := newModel()
	for id, s := range m.shards {
		c := out.shard(id)
		c.first, c.next = s.first, s.next
		maps.Copy(c.entries, s.entries)
		maps.Copy(c.stable, s.stable)
	}
	return out
}

func (m *model) apply(o op) {
	s := m.shard(o.shard)
	switch o.kind {
	case opEntry:
		if o.index != s.next {
			s.first = o.index
			s.entries = make(map[uint64]op)
		}
		s.entries[o.index] = o
		s.next = o.index + 1
	case opTruncate:
		for i := o.index; i < s.next; i++ {
			delete(s.entries, i)
		}
		s.next = o.index
	case opPrefix:
		if o.index >= s.next {
			break
		}
		s.first = max(s.first, o.index+1)
	case opReset:
		s.entries = make(map[uint64]op)
		s.first, s.next = o.index, o.index
	case opStable:
		s.stable[o.key] = o.data
	}
}

// differs compares a recovered log with the model: same end, same entries, same values; the log may begin earlier
// than the model, since prefix truncations are recorded late.
func (m *model) differs(w *WAL) string {
	ids := make(map[uint16]bool)
	for id := range m.shards {
		ids[id] = true
	}
	for id := range w.shards {
		ids[id] = true
	}
	for id := range ids {
		ms := m.shard(id)
		s := w.Shard(id)
		first, last := s.Range()
		switch {
		case last == 0 && ms.first != ms.next:
			return fmt.Sprintf("shard %d is empty instead of [%d, %d)", id, ms.first, ms.next)
		case last != 0 && ms.next != last+1:
			return fmt.Sprintf("shard %d ends with %d instead of %d", id, last, int64(ms.next)-1)
		case last != 0 && first > ms.first && ms.first != ms.next:
			return fmt.Sprintf("shard %d begins with %d instead of %d", id, first, ms.first)
		}
		if last != 0 {
			for i := first; i <= last; i++ {
				want, ok := ms.entries[i]
				if !ok {
					return fmt.Sprintf("shard %d has entry %d, which nobody appended", id, i)
				}
				var e Entry
				if err := s.Get(i, &e); err != nil {
					return fmt.Sprintf("shard %d, entry %d: %v", id, i, err)
				}
				if e.Term != want.term || string(e.Data) != want.data || string(e.Extensions) != want.ext || e.Index != i {
					return fmt.Sprintf("shard %d, entry %d has another content (term %d instead of %d, %d bytes instead of %d)",
						id, i, e.Term, want.term, len(e.Data), len(want.data))
				}
			}
		}
		for k, v := range ms.stable {
			if got := s.Stable(k); string(got) != v {
				return fmt.Sprintf("shard %d: stable %q is %q instead of %q", id, k, got, v)
			}
		}
	}
	return ""
}

// life runs a log through one crash after the other and checks each recovery.
type life struct {
	rng  *rand.Rand
	disk *sim.Disk
	fs   func(*sim.Disk) disk.FS
	log  *WAL

	base    *model // what is certain
	ops     []op   // appended since, in order
	acked   int    // how many of ops were reported durable
	ackAll  bool   // negative control: believe everything written to be durable
	commits map[uint16]uint64

	// kept are the segments that somebody keeps beyond the log, by his names for them.
	kept  map[string]keptEntry
	names int

	seen struct {
		crashes, inOpen, lost, torn, rotations, rewrites, reads, markers, kills, frees, recycled int
	}
}

// keptEntry is an entry in a segment that is kept.
type keptEntry struct {
	offset int64
	data   string
	synced bool // the name is durable
}

func newLife(seed uint64) *life {
	return &life{
		rng:  rand.New(rand.NewPCG(seed, 7)),
		disk: sim.New(seed, sim.Options{NoAllocate: seed%4 == 0}),
		fs:   func(d *sim.Disk) disk.FS { return d },
		base: newModel(), commits: make(map[uint16]uint64), kept: make(map[string]keptEntry),
	}
}

const (
	lifeDir = "/log"
	keptDir = "/kept"
)

func (l *life) options() Options {
	o := Options{
		Dir: lifeDir, FS: l.fs(l.disk), SegmentSize: 32 << 10, Prefill: 1, RingBytes: 6 << 10, stepped: true,
		stream: 1 + l.rng.Uint64()>>1, MarkerDelay: 1,
	}
	if o.stream%8 == 0 { // starts with segments of 32 KiB, then grows
		o.SegmentSize, o.growFrom = 40<<10, 1
	}
	return o
}

// round opens the log with a crash ahead, checks it, and works until the crash. The error is a violation.
func (l *life) round(ahead int) error {
	highest := uint64(0)
	for _, name := range l.disk.Names() {
		if id, ok := parseName(filepath.Base(name), "", segmentSuffix); ok {
			highest = max(highest, id)
		}
	}
	l.disk.CrashAt(1 + l.rng.IntN(ahead))
	w, err := Open(l.options())
	if err != nil {
		if !l.disk.Crashed() {
			return fmt.Errorf("open: %w", err)
		}
		l.seen.inOpen++
		l.crash()
		return nil
	}
	l.log = w
	if err := l.checkKept(true); err != nil {
		return err
	}
	// Either a recovered segment is continued, or the tail is new. No new segment has a number that was there before.
	id := w.tail.seg.id
	if continued := w.tail.prev > 0; continued {
		id = w.nextSegment
	}
	if id <= highest {
		return fmt.Errorf("this life begins segment %d, though %d was there before", id, highest)
	}
	if err := l.check(); err != nil {
		if l.disk.Crashed() { // while the check was reading: nothing is known anew
			_ = w.Close()
			l.crash()
			return nil
		}
		return err
	}
	if w.Recovery().TornFile != "" {
		l.seen.torn++
	}
	for !l.disk.Crashed() {
		if err := l.step(); err != nil {
			return err
		}
	}
	l.seen.rotations += int(w.rotations.Load())
	l.seen.reads += int(w.diskReads.Load())
	l.seen.markers += int(w.markers.Load())
	l.seen.rewrites += int(w.rewritten.Load())
	l.seen.frees += int(w.freed.Load())
	_ = w.Close()
	l.crash()
	return nil
}

func (l *life) crash() {
	l.seen.crashes++
	if l.rng.IntN(6) == 0 {
		l.seen.kills++
		l.disk = l.disk.Kill()
		return
	}
	l.disk = l.disk.Crash()
}

// check finds the steps that the recovered log amounts to: all that were acknowledged, and a prefix of the others.
func (l *life) check() error {
	m := l.base.clone()
	for _, o := range l.ops[:l.acked] {
		m.apply(o)
	}
	best, why := -1, ""
	var found *model
	for n := l.acked; ; n++ {
		if diff := m.differs(l.log); diff == "" {
			best, found = n, m.clone()
		} else if n == l.acked {
			why = diff
		}
		if n == len(l.ops) {
			break
		}
		m.apply(l.ops[n])
	}
	if err := l.log.Err(); err != nil {
		return fmt.Errorf("after recovery: %w", err)
	}
	if err := l.log.Scrub(func(int) error { return nil }); errors.Is(err, ErrCorrupt) {
		return fmt.Errorf("a scrub takes the effects of a crash for damage: %w", err)
	}
	if best < 0 {
		return fmt.Errorf("the log is none of the %d states after %d acknowledged steps: %s", len(l.ops)-l.acked+1, l.acked, why)
	}
	if best < len(l.ops) {
		l.seen.lost++
	}
	for id, s := range found.shards {
		sh := l.log.Shard(id)
		if first := sh.First(); first != 0 && first < s.first {
			s.first = first // a prefix truncation was lost
		}
		if got := sh.Committed(); got < l.commits[id] {
			return fmt.Errorf("shard %d: commit index %d was durable, recovered is %d", id, l.commits[id], got)
		}
		l.commits[id] = sh.Committed()
	}
	l.base, l.ops, l.acked = found, nil, 0
	return nil
}

// checkKept looks for what is kept. After a start, names that were not durable may be gone, and others back whose owner has given them up:
// he removes them.
func (l *life) checkKept(start bool) error {
	names, err := l.disk.List(keptDir)
	if err != nil {
		if errors.Is(err, disk.ErrNotExist) || l.disk.Crashed() {
			return nil
		}
		return err
	}
	there := make(map[string]bool)
	for _, name := range names {
		there[filepath.Join(keptDir, name)] = true
	}
	for name, k := range l.kept {
		content := l.disk.ReadFile(name)
		switch {
		case !there[name] && start && !k.synced:
			delete(l.kept, name)
		case !there[name]:
			return fmt.Errorf("%s is gone", name)
		case int64(len(content)) < k.offset+int64(len(k.data)) || string(content[k.offset:k.offset+int64(len(k.data))]) != k.data:
			return fmt.Errorf("%s was written over", name)
		}
	}
	for name := range there {
		if _, ok := l.kept[name]; !ok && start {
			if err := l.disk.Remove(name); err != nil && !l.disk.Crashed() {
				return err
			}
		}
	}
	return nil
}

// keep keeps the segment of an entry that is durable, or gives one back.
func (l *life) keep(s *Shard) error {
	if len(l.kept) > 0 && l.rng.IntN(3) == 0 {
		names := slices.Sorted(maps.Keys(l.kept))
		name := names[l.rng.IntN(len(names))]
		delete(l.kept, name)
		pool := len(l.log.prealloc.pool)
		if err := s.Recycle(name); err != nil {
			return err
		}
		if len(l.log.prealloc.pool) > pool {
			l.seen.recycled++
		}
		return nil
	}
	if s.first == s.next {
		return nil
	}
	index := s.first + l.rng.Uint64N(s.next-s.first)
	loc := *s.locs.at(int(index - s.first))
	if loc.seg.synced.Load() < int64(loc.off)+int64(loc.size) {
		return nil
	}
	var e Entry
	if err := s.Get(index, &e); err != nil {
		return err
	}
	if err := l.disk.MkdirAll(keptDir); err != nil {
		return err
	}
	l.names++
	name := filepath.Join(keptDir, fmt.Sprint(l.names))
	segment, offset, err := s.Link(index, 0, name)
	if err != nil {
		return err
	}
	if segment != loc.seg.id {
		return fmt.Errorf("entry %d is in segment %d, not %d", index, loc.seg.id, segment)
	}
	k := keptEntry{offset: offset, data: string(e.Data)}
	if l.rng.IntN(3) > 0 {
		if err := l.disk.SyncDir(keptDir); err != nil {
			return err
		}
		k.synced = true
	}
	l.kept[name] = k
	return nil
}

// now is the model of everything appended.
func (l *life) now() *model {
	m := l.base.clone()
	for _, o := range l.ops {
		m.apply(o)
	}
	return m
}

// note takes down what is durable.
func (l *life) note() {
	durable := l.log.Durable()
	if l.ackAll {
		durable = l.log.Written()
	}
	for l.acked < len(l.ops) && l.ops[l.acked].lsn <= durable {
		l.acked++
	}
	if l.log.Durable() == l.log.Written() {
		for id, s := range l.log.shards {
			l.commits[id] = max(l.commits[id], s.recordedCommit)
		}
	}
}

// step does something at random. Errors of a dead disk end the round; others are violations.
func (l *life) step() error {
	w := l.log
	id := uint16(l.rng.IntN(3))
	if l.rng.IntN(3) > 0 {
		id = 0 // the others are mostly idle
	}
	s := w.Shard(id)
	fail := func(err error) error {
		if err == nil || l.disk.Crashed() {
			return nil
		}
		return err
	}
	defer l.note()
	switch p := l.rng.IntN(100); {
	case p < 50:
		next := s.next
		if s.first == s.next && l.rng.IntN(3) == 0 {
			next += uint64(l.rng.IntN(5))
		}
		next = max(next, 1)
		var entries []Entry
		var ops []op
		for range 1 + l.rng.IntN(4) {
			size := l.rng.IntN(200)
			if l.rng.IntN(4) == 0 {
				size = l.rng.IntN(9000)
			}
			data := make([]byte, size)
			for i := range data {
				data[i] = byte(l.rng.Uint32())
			}
			ext := strings.Repeat("x", l.rng.IntN(3))
			term := l.rng.Uint64N(100)
			entries = append(entries, Entry{Index: next, Term: term, Data: data, Extensions: []byte(ext)})
			ops = append(ops, op{kind: opEntry, shard: id, index: next, term: term, data: string(data), ext: ext})
			next++
		}
		lsn, err := s.Append(entries)
		if err != nil {
			return fail(err)
		}
		for _, o := range ops {
			o.lsn = lsn
			l.ops = append(l.ops, o)
		}
	case p < 70:
		return fail(w.WaitDurable(w.Written(), nil))
	case p < 74:
		_, err := w.commitOnce(true)
		return fail(err)
	case p < 80:
		if s.first == s.next {
			return nil
		}
		from := s.first + l.rng.Uint64N(s.next-s.first)
		if l.rng.IntN(4) > 0 {
			from = max(from, s.next-min(s.next-s.first, 3))
		}
		first := s.first
		lsn, err := s.TruncateSuffix(from)
		if err != nil {
			return fail(err)
		}
		o := op{kind: opTruncate, shard: id, index: from, lsn: lsn}
		if from <= first {
			o.kind = opReset
		}
		l.ops = append(l.ops, o)
	case p < 88:
		if s.first == s.next || id != 0 && l.rng.IntN(4) > 0 {
			return nil
		}
		through := s.first + l.rng.Uint64N(s.next-s.first)
		if err := s.TruncatePrefix(through); err != nil {
			return fail(err)
		}
		l.ops = append(l.ops, op{kind: opPrefix, shard: id, index: through})
	case p < 89:
		next := 1 + l.rng.Uint64N(1000)
		lsn, err := s.Reset(next)
		if err != nil {
			return fail(err)
		}
		l.ops = append(l.ops, op{kind: opReset, shard: id, index: next, lsn: lsn})
	case p < 93:
		key, value := fmt.Sprint("k", l.rng.IntN(3)), fmt.Sprint("v", l.rng.Uint64())
		// The record is in the log even if the wait for it fails.
		lsn, err := s.setStable(key, []byte(value))
		if err != nil {
			return fail(err)
		}
		l.ops = append(l.ops, op{kind: opStable, shard: id, key: key, data: value, lsn: lsn})
		return fail(w.WaitDurable(lsn, nil))
	case p < 95:
		s.StageCommit(s.next)
	case p < 98:
		return fail(l.keep(s))
	default:
		w.prealloc.pass()
		return fail(w.Err())
	}
	if l.rng.IntN(8) == 0 {
		if diff := l.now().differs(w); diff != "" && !l.disk.Crashed() {
			return fmt.Errorf("while running: %s", diff)
		}
		if err := l.checkKept(false); err != nil && !l.disk.Crashed() {
			return fmt.Errorf("while running: %w", err)
		}
	}
	return nil
}

func TestCrashAnywhere(t *testing.T) {
	n := points(t, 600)
	seed := uint64(1)
	var total life
	for done := 0; done < n; seed++ {
		l := newLife(seed)
		// Early crashes test opening. Only a log that runs for long moves entries and reuses segments.
		for _, ahead := range []int{90, 90, 90, 600, 90, 90, 90, 600} {
			if err := l.round(ahead); err != nil {
				t.Fatalf("seed %d, crash %d: %v", seed, l.seen.crashes, err)
			}
		}
		done += l.seen.crashes
		add(&total, l)
	}
	t.Logf("seeds 1 to %d: %+v", seed-1, total.seen)
	for what, count := range map[string]int{
		"crashes while opening": total.seen.inOpen, "unsynced steps lost": total.seen.lost, "torn tails": total.seen.torn,
		"rotations": total.seen.rotations, "reads from disk": total.seen.reads, "markers": total.seen.markers, "kills": total.seen.kills,
		"moved entries": total.seen.rewrites, "freed segments": total.seen.frees, "kept segments that became segments again": total.seen.recycled,
	} {
		if count == 0 {
			t.Errorf("it never came to %s: the test shows less than it says", what)
		}
	}
}

// uncounted is a file system that links files and does not say so, as some network file systems are.
type uncounted struct{ disk.FS }

func (uncounted) Links(string) (int, error) { return 1, nil }

// Where the log could not know that somebody keeps a segment, nobody can.
func TestKeepingNeedsCountedNames(t *testing.T) {
	d := sim.New(1, sim.Options{})
	if err := d.MkdirAll(keptDir); err != nil {
		t.Fatal(err)
	}
	w := mustOpen(t, Options{Dir: "/log", FS: uncounted{d}, SegmentSize: 64 << 10, Prefill: 1})
	s := w.Shard(0)
	lsn, err := s.Append([]Entry{{Index: 1, Data: []byte("x")}})
	if err == nil {
		err = w.WaitDurable(lsn, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := s.Link(1, 0, filepath.Join(keptDir, "1")); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("a segment is kept: %v", err)
	}
	if names, err := d.List(keptDir); err != nil || len(names) > 0 {
		t.Errorf("%v is left, %v", names, err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
}

// slowLink is a disk on which something happens before a file gets another name.
type slowLink struct {
	disk.FS
	before func()
}

func (l *slowLink) Link(from, to string) error {
	if before := l.before; before != nil {
		l.before = nil
		before()
	}
	return l.FS.Link(from, to)
}

// The log may let go of a segment just when that gets the name by which it is kept. One that it still has will need another in its place.
func TestKeptWhenLetGo(t *testing.T) {
	d := sim.New(1, sim.Options{})
	must(t, d.MkdirAll(keptDir))
	slow := &slowLink{FS: d}
	w := mustOpen(t, Options{Dir: "/log", FS: slow, SegmentSize: 32 << 10, Prefill: 1, stepped: true})
	s := w.Shard(0)
	next := uint64(1)
	write := func(n int) {
		for range n {
			must(t, w.WaitDurable(appendTo(t, s, next, 1, 4000), nil))
			next++
		}
	}
	goOn := func() {
		write(20)
		must(t, s.TruncatePrefix(next-2))
		write(20)
	}
	write(1)
	slow.before = goOn
	name := filepath.Join(keptDir, "1")
	_, offset, err := s.Link(1, 0, name)
	must(t, err)
	goOn()
	if w.freed.Load() < 2 {
		t.Fatal("the log has let go of nothing")
	}
	if got := d.ReadFile(name); !bytes.Equal(got[offset:offset+4000], payload(1, 4000)) {
		t.Error("the segment was written over")
	}
	before, err := w.Space()
	must(t, err)
	_, _, err = s.Link(next-1, 0, filepath.Join(keptDir, "2"))
	must(t, err)
	if after, err := w.Space(); err != nil || after.Reserve != before.Reserve+w.opts.SegmentSize {
		t.Errorf("with another segment that is kept the reserve is %d, %v, before %d", after.Reserve, err, before.Reserve)
	}
	must(t, w.Close())
}

// A copy of a closed log may be made of links alone: nothing that has a name there is written to.
func TestCopyOfLinks(t *testing.T) {
	d := sim.New(1, sim.Options{})
	o := Options{Dir: "/log", FS: d, SegmentSize: 32 << 10, Prefill: 2, stepped: true}
	next := uint64(1)
	write := func() {
		w := mustOpen(t, o)
		for range 40 {
			must(t, w.WaitDurable(appendTo(t, w.Shard(0), next, 1, 4000), nil))
			must(t, w.Shard(0).TruncatePrefix(next-1))
			next++
		}
		must(t, w.Close())
	}
	write()
	must(t, d.MkdirAll("/copy"))
	names, err := d.List("/log")
	must(t, err)
	was := make(map[string][]byte)
	for _, name := range names {
		to := filepath.Join("/copy", name)
		must(t, d.Link(filepath.Join("/log", name), to))
		was[to] = bytes.Clone(d.ReadFile(to))
	}
	write()
	for name, content := range was {
		if !bytes.Equal(d.ReadFile(name), content) {
			t.Errorf("%s was written over", name)
		}
	}
}

func add(total, l *life) {
	t, s := &total.seen, &l.seen
	t.crashes += s.crashes
	t.inOpen += s.inOpen
	t.lost += s.lost
	t.torn += s.torn
	t.rotations += s.rotations
	t.rewrites += s.rewrites
	t.reads += s.reads
	t.markers += s.markers
	t.kills += s.kills
	t.frees += s.frees
	t.recycled += s.recycled
}

// violated runs lives that must end in a violation.
func violated(t *testing.T, change func(*life)) {
	t.Helper()
	for seed := uint64(1); seed <= 200; seed++ {
		l := newLife(seed)
		change(l)
		for range 8 {
			if err := l.round(90); err != nil {
				t.Logf("found with seed %d: %v", seed, err)
				return
			}
		}
	}
	t.Fatal("the checks did not notice: they prove nothing")
}

// liar is a disk whose syncs do nothing.
type liar struct {
	disk.FS
	files, names bool
}

func (f liar) SyncDir(dir string) error {
	if f.names {
		return nil
	}
	return f.FS.SyncDir(dir)
}

func (f liar) Create(name string, mode disk.Mode) (disk.File, error) {
	file, err := f.FS.Create(name, mode)
	return liarFile{file, f.files}, err
}

func (f liar) Open(name string, mode disk.Mode) (disk.File, error) {
	file, err := f.FS.Open(name, mode)
	if err != nil {
		return nil, err
	}
	return liarFile{file, f.files}, nil
}

type liarFile struct {
	disk.File
	lies bool
}

func (f liarFile) Sync() error {
	if f.lies {
		return nil
	}
	return f.File.Sync()
}

func TestCrashChecksNoticeEarlyAcknowledgements(t *testing.T) {
	violated(t, func(l *life) { l.ackAll = true })
}

func TestCrashChecksNoticeMissingSyncs(t *testing.T) {
	violated(t, func(l *life) { l.fs = func(d *sim.Disk) disk.FS { return liar{FS: d, files: true} } })
}

func TestCrashChecksNoticeMissingDirectorySyncs(t *testing.T) {
	violated(t, func(l *life) { l.fs = func(d *sim.Disk) disk.FS { return liar{FS: d, names: true} } })
}
