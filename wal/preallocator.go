package wal

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"syscall"
	"time"

	"tercet.dev/tercet/wal/disk"
)

const (
	// Where the file system cannot allocate, a new segment file is zero-filled in synced chunks, so that the log's own syncs never queue
	// behind a whole segment. A chunk has fillChunk bytes for each millisecond that a sync takes, from one to fillChunksMax times. While the
	// log is active, the preallocator pauses for fillPause after each chunk, unless the committer goroutine is waiting for the segment.
	fillChunk     = 1 << 20
	fillChunksMax = 16
	fillPause     = 20 * time.Millisecond
	// busyRate is the log's write rate, in bytes per second, above which the pool gets no new files. That leaves room for the segments that
	// the next checkpoint frees.
	busyRate = 8 << 20
	// rateSpan is the shortest interval over which the write rate is measured.
	rateSpan = 50 * time.Millisecond
	// preallocRetry is how long the preallocator waits when the disk is full or a freed segment is still being read.
	preallocRetry = 100 * time.Millisecond
	// poolSpare is how many freed segment files are kept for reuse beyond Options.Prefill. One fewer is kept once the log has not started a
	// new segment for spareIdle.
	poolSpare = 2
	spareIdle = time.Minute
	// rewriteAfter is the log length, in segments, from which the oldest segment is freed by copying its live entries to the end of the
	// log, provided that they fill at most 1/rewriteShare of it. A busy shard truncates its entries before the log is that long, so it pays
	// for no needless copies.
	rewriteAfter = 8
	rewriteShare = 4
)

// preallocator prepares segment files before the committer goroutine needs them, recycles freed ones, and copies the last live entries out
// of old ones. It runs in its own goroutine, except in deterministic tests (Options.stepped), which call its method pass directly.
type preallocator struct {
	w *WAL

	// work is a mutex that serialises the steps of preparing segments. The committer goroutine locks it too, to do those steps itself when
	// the preallocator's goroutine is not running.
	work sync.Mutex
	// filling is the new segment file that is being zero-filled, or nil. The mutex work guards it.
	filling *newSegmentFile
	zeros   []byte // source buffer for zero-filling; nil when nothing is being filled
	// small is the file that is ready to become the next segment, if that is one of a new log's smaller first segments. The mutex work
	// guards it.
	small spare
	// mustFill is set if the file system does not support fallocate, so that new segments must be zero-filled.
	mustFill bool
	// busy is set if the log's write rate was above busyRate at the last measurement. The mutex work guards it.
	busy bool
	// measuredAt is when the write rate was last measured, and written the log's total of bytes written then. The mutex work guards both.
	measuredAt time.Time
	written    int64

	mu   sync.Mutex
	cond *sync.Cond // signalled when the next segment file is ready, and when the log fails or stops
	// next is the file that is ready to become the next segment, and nextID that segment's number, or 0 if no file is ready.
	next   disk.File
	nextID uint64
	// nextWritten is spare.written for next.
	nextWritten bool
	// wanted is the number of the next segment to prepare.
	wanted  uint64
	waiting bool // the committer goroutine is blocked waiting for the next segment
	full    bool // the disk was full at the last attempt to create a segment file
	low     bool // the free space was below the reserve when Space was last called
	// released is set while the pool must be empty: see WAL.ReleaseSpares.
	released bool
	// rotated is when the committer goroutine last started a new segment.
	rotated time.Time
	pool    []spare
	poolSeq uint64
	tempSeq uint64
	// freed are the segments to recycle once they have no readers.
	freed []*segment

	kick chan struct{}
	// started is set before the goroutine starts. Until then, callers do the preallocator's work themselves.
	started bool
}

// spare is a file that can become a segment.
type spare struct {
	path string
	// written is set if the file is known to have no unwritten extents, because it was zero-filled or has been a segment.
	written bool
}

// newSegmentFile is a new segment file that is being zero-filled or allocated.
type newSegmentFile struct {
	file disk.File
	name string
	off  int64
	size int64
}

func (k *preallocator) init(w *WAL) {
	k.w = w
	k.cond = sync.NewCond(&k.mu)
	k.kick = make(chan struct{}, 1)
}

// wake wakes the preallocator's goroutine, and the committer goroutine if it is waiting for a segment file.
func (k *preallocator) wake() {
	k.mu.Lock()
	k.cond.Broadcast()
	k.mu.Unlock()
	k.poke()
}

func (k *preallocator) poke() {
	select {
	case k.kick <- struct{}{}:
	default:
	}
}

func (k *preallocator) stats() (n int, bytes int64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	n = len(k.pool)
	bytes = int64(n) * k.w.opts.SegmentSize
	if k.next != nil {
		n++
		bytes += k.w.segmentSize(k.nextID)
	}
	return n, bytes
}

func (k *preallocator) setLow(low bool) {
	k.mu.Lock()
	k.low = low
	k.mu.Unlock()
	if low {
		k.poke()
	}
}

// addPool adds a file found at start to the pool of spare segments if it is reusable, and deletes it otherwise. Called before the
// preallocator runs.
func (k *preallocator) addPool(path string) {
	if k.reusable(path) {
		k.pool = append(k.pool, spare{path: path})
		return
	}
	_ = k.w.fs.Remove(path)
}

// reusable reports whether a file can be reused as a segment. It must have the configured size, which may have changed since the last run, and
// no other hard link, which could belong to a copy of the closed log.
func (k *preallocator) reusable(path string) bool {
	links, err := k.w.fs.Links(path)
	var size int64
	if err == nil && links == 1 {
		var f disk.File
		if f, err = k.w.fs.Open(path, disk.ReadOnly); err == nil {
			size, err = f.Size()
			err = errors.Join(err, f.Close())
		}
	}
	if err == nil && size == k.w.opts.SegmentSize {
		return true
	}
	k.w.log.Debug("file cannot be reused as a segment", "file", path, "names", links, "bytes", size, "error", err)
	return false
}

// freePath queues a file that is not part of the log for recycling.
func (k *preallocator) freePath(path string) {
	seg := &segment{path: path}
	if k.reusable(path) {
		seg.size = k.w.opts.SegmentSize
	}
	k.mu.Lock()
	k.freed = append(k.freed, seg)
	k.mu.Unlock()
}

// free queues obsolete segments for recycling once they have no readers.
func (k *preallocator) free(segs []*segment) {
	k.w.chunks.drop(segs)
	k.mu.Lock()
	k.freed = append(k.freed, segs...)
	k.mu.Unlock()
	k.wake()
}

// take hands the file of a segment to the committer goroutine, which waits for it only if the preallocator has fallen behind.
func (k *preallocator) take(seg *segment) (disk.File, error) {
	w := k.w
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.wanted != seg.id {
		return nil, fmt.Errorf("next segment is %d, not %d", k.wanted, seg.id)
	}
	if k.nextID != seg.id {
		if k.started {
			w.rotationWaits.Add(1)
		}
		k.waiting = true
		defer func() { k.waiting = false }()
	}
	for k.nextID != seg.id {
		if err := w.Err(); err != nil {
			return nil, err
		}
		if k.running() {
			k.poke()
			k.cond.Wait()
			continue
		}
		k.mu.Unlock()
		k.work.Lock()
		_, err := k.advance()
		k.work.Unlock()
		k.mu.Lock()
		// Ignore a full disk if the requested segment is ready: it only means that the pool of spare files cannot be refilled now.
		if err != nil && (k.nextID != seg.id || !errors.Is(err, syscall.ENOSPC)) {
			return nil, err
		}
	}
	f := k.next
	if k.nextWritten {
		seg.zeroed = seg.size
	}
	k.next, k.nextID = nil, 0
	k.wanted, k.rotated = seg.id+1, time.Now()
	k.poke()
	return f, nil
}

// running reports whether the preallocator's goroutine does the work.
func (k *preallocator) running() bool {
	if !k.started {
		return false
	}
	select {
	case <-k.w.stop:
		return false
	default:
		return true
	}
}

// run does the preallocator's work until the log stops.
func (k *preallocator) run() {
	defer k.w.done.Done()
	retry := time.NewTimer(time.Hour)
	retry.Stop()
	defer retry.Stop()
	for {
		again := k.pass()
		if k.w.Err() != nil {
			<-k.w.stop
			return
		}
		if again {
			retry.Reset(preallocRetry)
		}
		select {
		case <-k.kick:
		case <-retry.C:
		case <-k.w.stop:
			return
		}
		retry.Stop()
	}
}

// pass does all of the preallocator's pending work, and reports whether some must be retried later. Errors other than a full disk make the
// log refuse further writes.
func (k *preallocator) pass() (again bool) {
	w := k.w
	for w.Err() == nil {
		k.work.Lock()
		syncs := w.syncs.Load()
		more, err := k.advance()
		busy := k.busy
		k.work.Unlock()
		if rerr := k.rewrite(); err == nil {
			err = rerr
		}
		k.mu.Lock()
		full := errors.Is(err, syscall.ENOSPC)
		if full && !k.full {
			w.log.Warn("disk full: no segment prepared", "dir", w.opts.Dir)
		}
		k.full = full
		hurry := k.waiting
		again = full || busy || len(k.freed) > 0 || len(k.pool) == w.opts.Prefill+poolSpare
		k.mu.Unlock()
		switch {
		case full:
			return true
		case err != nil:
			_ = w.fail(err)
			return false
		case !more:
			return again
		case !k.started:
			continue
		case !k.running():
			return false
		case hurry || w.syncs.Load() == syncs:
			continue
		}
		select {
		case <-time.After(fillPause):
		case <-k.kick:
		case <-w.stop:
		}
	}
	return false
}

// measure records whether the log's recent write rate is above busyRate. k.work is held.
func (k *preallocator) measure() {
	now, written := time.Now(), k.w.syncedBytes.Load()
	span := now.Sub(k.measuredAt)
	if span < rateSpan {
		return
	}
	k.busy = float64(written-k.written) > busyRate*span.Seconds()
	k.measuredAt, k.written = now, written
}

// advance does one step of the preallocator's work: it recycles freed segments, prepares the next segment from the pool of spare files, and
// allocates a new file, or zero-fills a chunk of one, if the pool has too few. It reports whether there is more to do. The mutex k.work is held.
func (k *preallocator) advance() (more bool, err error) {
	if err := k.recycle(); err != nil {
		return false, err
	}
	if err := k.prepare(); err != nil {
		return false, err
	}
	if err := k.trim(); err != nil {
		return false, err
	}
	k.mu.Lock()
	ready, size := k.nextID == k.wanted, k.w.segmentSize(k.wanted)
	lacking := len(k.pool) < k.w.opts.Prefill && k.wanted > k.w.fullFrom && !k.released
	waiting := k.waiting
	k.mu.Unlock()
	if k.started {
		k.measure()
	}
	// Open must not begin to fill a spare file: the running preallocator would never finish it.
	opening := !k.started && !k.w.opts.stepped
	if ready && (opening || k.busy || !lacking && k.filling == nil) {
		return false, nil
	}
	// room is the free disk space required to create the file. Only a segment that the committer goroutine is waiting for may take the last
	// free space.
	room := size
	switch {
	case ready:
		room += k.w.opts.Reserve
	case !waiting:
		room += k.w.headroom()
	}
	// The first segment is zero-filled during Open, when that delays no sync.
	if !opening && !k.mustFill {
		err := k.allocate(size, room)
		if err == nil {
			return true, k.prepare()
		}
		k.mustFill = errors.Is(err, errors.ErrUnsupported)
		if !k.mustFill {
			return false, err
		}
	}
	if k.filling == nil {
		if k.filling, err = k.create(size, room, k.w.mode); err != nil {
			return false, err
		}
	}
	if err := k.fill(); err != nil {
		return false, err
	}
	return true, k.prepare()
}

// recycle moves freed segments that have no readers into the pool of spare files, or deletes them if the pool is full. No sync is needed.
// If a power loss restores a freed segment, the log's newest state record still marks it as obsolete, and a reused file is renamed and
// synced again before it is written.
func (k *preallocator) recycle() error {
	k.mu.Lock()
	freed := k.freed
	k.freed = nil
	k.mu.Unlock()
	var left []*segment
	defer func() {
		k.mu.Lock()
		k.freed = append(k.freed, left...)
		k.mu.Unlock()
	}()
	for i, seg := range freed {
		if seg.file != nil {
			if !seg.refs.CompareAndSwap(1, 0) {
				left = append(left, seg) // this freed segment is still being read
				continue
			}
			_ = seg.file.Close()
			seg.file = nil
		}
		links, err := k.w.fs.Links(seg.path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			left = append(left, freed[i:]...)
			return fmt.Errorf("stat %s: %w", seg.path, err)
		}
		// Delete the freed segment unless it can be reused. Its hard link count cannot rise after this check, because Shard.Link links
		// only segments that the log still holds.
		if links != 1 || seg.damaged.Load() || seg.size != k.w.opts.SegmentSize || !k.poolHasRoom() {
			if err := k.w.fs.Remove(seg.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
				left = append(left, freed[i+1:]...)
				return fmt.Errorf("remove %s: %w", seg.path, err)
			}
			continue
		}
		if err := k.moveToPool(spare{seg.path, true}); err != nil {
			left = append(left, freed[i+1:]...)
			return err
		}
	}
	return nil
}

func (k *preallocator) poolHasRoom() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.pool) < k.poolMax()
}

// poolMax is how many files the pool of spare segments may hold now. Called with mu.
func (k *preallocator) poolMax() int {
	switch {
	case k.released:
		return 0
	case k.low:
		return k.w.opts.Prefill
	case k.started && time.Since(k.rotated) > spareIdle:
		return k.w.opts.Prefill + poolSpare - 1
	}
	return k.w.opts.Prefill + poolSpare
}

// ReleaseSpares makes the log delete its spare segments, other than the prepared next one, and keep
// none until it is called with false. It does not wait for that.
func (w *WAL) ReleaseSpares(release bool) {
	k := &w.prealloc
	k.mu.Lock()
	k.released = release
	k.mu.Unlock()
	k.poke()
}

func (k *preallocator) trim() error {
	k.mu.Lock()
	keep := min(len(k.pool), k.poolMax())
	surplus := slices.Clone(k.pool[keep:])
	k.pool = k.pool[:keep]
	k.mu.Unlock()
	for _, s := range surplus {
		if err := k.w.fs.Remove(s.path); err != nil {
			return fmt.Errorf("remove %s: %w", s.path, err)
		}
	}
	return nil
}

// adopt removes a hard link to a segment, which Shard.Link created for the caller. If it was the file's last link, the file may join the
// pool of spare segments instead. A power loss may restore the link, which is harmless because the caller no longer refers to it.
func (k *preallocator) adopt(path string) error {
	if k.poolHasRoom() && k.reusable(path) {
		k.mu.Lock()
		name := k.w.path(poolName(k.poolSeq))
		k.poolSeq++
		k.mu.Unlock()
		if err := k.w.fs.Link(path, name); err == nil {
			if err := k.w.fs.Remove(path); err != nil {
				return errors.Join(err, k.w.fs.Remove(name))
			}
			k.mu.Lock()
			k.pool = append(k.pool, spare{name, true})
			k.mu.Unlock()
			return nil
		}
	}
	return k.w.fs.Remove(path)
}

func (k *preallocator) moveToPool(s spare) error {
	k.mu.Lock()
	name := k.w.path(poolName(k.poolSeq))
	k.poolSeq++
	k.mu.Unlock()
	if err := k.w.fs.Rename(s.path, name); err != nil {
		return fmt.Errorf("move %s to the pool: %w", s.path, err)
	}
	k.mu.Lock()
	k.pool = append(k.pool, spare{name, s.written})
	k.mu.Unlock()
	return nil
}

// addSpare makes a new, fully sized and synced file available as a segment. k.work is held.
func (k *preallocator) addSpare(f *newSegmentFile) error {
	s := spare{path: f.name, written: f.off == f.size}
	if f.size < k.w.opts.SegmentSize {
		k.small = s
		return nil
	}
	return k.moveToPool(s)
}

// prepare renames a spare file to the wanted segment and opens it, unless that is done already or no file of the right size exists. It
// syncs the directory, so the name is durable before the first write. k.work is held.
func (k *preallocator) prepare() error {
	w := k.w
	k.mu.Lock()
	id, n := k.wanted, len(k.pool)
	from := k.small
	if k.nextID != id && n > 0 && w.segmentSize(id) == w.opts.SegmentSize {
		from, k.pool = k.pool[n-1], k.pool[:n-1]
	}
	k.mu.Unlock()
	if from.path == "" {
		return nil
	}
	to := w.path(segmentName(id))
	if err := w.fs.Rename(from.path, to); err != nil {
		if k.small.path == "" {
			k.mu.Lock()
			k.pool = append(k.pool, from)
			k.mu.Unlock()
		}
		return fmt.Errorf("rename a spare file to segment %d: %w", id, err)
	}
	k.small = spare{}
	if err := w.fs.SyncDir(w.opts.Dir); err != nil {
		return fmt.Errorf("sync %s: %w", w.opts.Dir, err)
	}
	f, err := w.fs.Open(to, w.mode)
	if err != nil {
		return fmt.Errorf("open segment %d: %w", id, err)
	}
	k.mu.Lock()
	k.next, k.nextID, k.nextWritten = f, id, from.written
	k.cond.Broadcast()
	k.mu.Unlock()
	return nil
}

// create creates a segment file under a temporary name. It fails with ENOSPC if fewer than room bytes are free, so as not to take the last
// space from other users of the disk.
func (k *preallocator) create(size, room int64, mode disk.Mode) (*newSegmentFile, error) {
	w := k.w
	if free, err := w.fs.Free(w.opts.Dir); err != nil {
		return nil, fmt.Errorf("free space: %w", err)
	} else if free < room {
		return nil, fmt.Errorf("create a segment with %d bytes free: %w", free, syscall.ENOSPC)
	}
	name := w.path(fmt.Sprintf("%s%08x", tempPrefix, k.tempSeq))
	k.tempSeq++
	f, err := w.fs.Create(name, mode)
	if err != nil {
		return nil, fmt.Errorf("create a segment: %w", err)
	}
	return &newSegmentFile{file: f, name: name, size: size}, nil
}

// allocate creates a segment file with fallocate, without writing it. k.work is held.
func (k *preallocator) allocate(size, room int64) error {
	f, err := k.create(size, room, disk.Buffered)
	if err != nil {
		return err
	}
	if err = f.file.Allocate(size); err == nil {
		err = f.file.Sync()
	}
	if err = errors.Join(err, f.file.Close()); err != nil {
		_ = k.w.fs.Remove(f.name) // if the removal fails, the next start removes the file
		return fmt.Errorf("allocate a segment: %w", err)
	}
	return k.addSpare(f)
}

// fill writes and syncs the next chunk of zeros in a new segment file.
func (k *preallocator) fill() error {
	f := k.filling
	chunks := int64(fillChunksMax)
	if k.started { // during Open, a large chunk delays no sync
		chunks = min(max(k.w.SyncTime().Milliseconds(), 1), chunks)
	}
	n := min(chunks*fillChunk, f.size-f.off)
	if int64(len(k.zeros)) < n {
		k.zeros = disk.Aligned(int(n))
	}
	_, err := f.file.WriteAt(k.zeros[:n], f.off)
	f.off += n
	if err == nil {
		err = f.file.Sync()
	}
	if err != nil {
		k.dropFilling()
		return fmt.Errorf("fill a segment: %w", err)
	}
	if f.off < f.size {
		return nil
	}
	k.filling, k.zeros = nil, nil
	if err := f.file.Close(); err != nil {
		return fmt.Errorf("close a filled segment: %w", err)
	}
	return k.addSpare(f)
}

// dropFilling abandons the file being filled. If it cannot be removed, the next start removes it.
func (k *preallocator) dropFilling() {
	if f := k.filling; f != nil {
		k.filling, k.zeros = nil, nil
		_ = f.file.Close()
		_ = k.w.fs.Remove(f.name)
	}
}

// rewrite copies the remaining entries of the oldest segment to the end of the log, if they are few and the log is long. Otherwise an idle
// shard would pin every segment since its last entry. A log with one shard is long on purpose, and is left as it is. The old copies stay valid until the new ones are durable.
func (k *preallocator) rewrite() error {
	w := k.w
	type item struct {
		shard *Shard
		index uint64
		loc   location
	}
	var items []item
	w.mu.Lock()
	// Do nothing while entries copied out of an old segment are not durable yet, or they would be copied again. Waiting for them here could
	// deadlock, because the committer goroutine may be waiting for the preallocator.
	if len(w.segs) < rewriteAfter || len(w.order) < 2 || w.moving > 0 || w.usable() != nil {
		w.mu.Unlock()
		return nil
	}
	front := w.segs[0]
	// Copy the oldest segment's entries only if they are few and the whole segment is durable, which it is once the next segment has a
	// durable batch.
	if front.live == 0 || front.liveBytes > w.opts.SegmentSize/rewriteShare || w.segs[1].synced.Load() == 0 {
		w.mu.Unlock()
		return nil
	}
	for _, s := range w.order {
		for i := range s.locs.len() {
			if loc := *s.locs.at(i); loc.seg == front {
				items = append(items, item{s, s.first + uint64(i), loc})
			}
		}
	}
	w.mu.Unlock()
	w.log.Debug("moving entries out of an old segment", "segment", front.id, "entries", len(items))
	for _, it := range items {
		var e Entry
		switch err := it.shard.Get(it.index, &e); {
		case errors.Is(err, ErrNotFound):
			continue // the entry was truncated meanwhile
		case err != nil:
			return err
		}
		h := recordHeader{
			payloadSum: payloadSum(e.Data, e.Extensions), dataLen: uint32(len(e.Data)), auxLen: uint32(len(e.Extensions)),
			typ: recordRewrite, entryType: e.Type, shard: it.shard.id, index: it.index, term: e.Term,
			appendedAt: unixNano(e.AppendedAt),
		}
		w.mu.Lock()
		if err := w.usable(); err != nil {
			w.mu.Unlock()
			return nil //nolint:nilerr // the log is closing or has failed: nothing is left to do
		}
		s := it.shard
		if it.index >= s.first && it.index < s.next && *s.locs.at(int(it.index - s.first)) == it.loc {
			w.reserve(h.size())
			to, _ := w.put(h, e.Data, e.Extensions)
			w.cur.moves = append(w.cur.moves, move{s, it.index, it.loc, to})
			w.moving++
		}
		w.mu.Unlock()
	}
	w.signal()
	return nil
}

// close closes the prepared segment and drops a half-filled one. The preallocator has stopped.
func (k *preallocator) close() {
	k.work.Lock()
	k.dropFilling()
	k.work.Unlock()
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.next != nil {
		_ = k.next.Close()
		k.next, k.nextID = nil, 0
	}
	for _, seg := range k.freed {
		if seg.file != nil {
			seg.unpin()
		}
	}
	k.freed = nil
}
