package engine

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/internal/codec"
)

// Payloads stand in packs: files beside Pebble's that are only appended to, a chunk at a time. A block's header says
// where its payload is. A pack goes when its last message has expired; one of which little is alive is
// rewritten at a checkpoint, and nothing else removes one that has parts of large messages: a part
// is written before anybody knows how long its message lives.
//
// A pack is written and synced before the checkpoint that lists it is committed, and what is listed is read up to the
// listed size only: what stands behind that, and packs that are not listed, are of entries that the log brings again.
//
// Large payloads stay in the log (inlog.go): the pack is then another name of the segment's file, and the place says which bytes of it.

const (
	packPrefix = "pack-"
	// packHead stands before every payload: checksum of what follows u64, topic u64, base offset u64, length u32, all
	// little endian.
	packHead = 8 + 8 + 8 + 4
	// packBytes is where a pack ends and the next begins.
	packBytes = 64 << 20
	// packHandles is how many packs are open for reading at most.
	packHandles = 64
	// packLookMillis is how long at least, in cluster time, lies between two looks for what explicit removals have left.
	packLookMillis = 60_000
)

func packName(n uint64) string { return fmt.Sprintf("%s%06d", packPrefix, n) }

func packNumber(name string) (uint64, bool) {
	digits, ok := strings.CutPrefix(name, packPrefix)
	if !ok || len(digits) < 6 {
		return 0, false
	}
	n, err := strconv.ParseUint(digits, 10, 64)
	return n, err == nil && packName(n) == name
}

// pack is what is known of one of the files.
type pack struct {
	number uint64
	size   uint64
	expiry int64  // when the last of its messages expires: never for parts of large ones
	listed uint64 // the size that its row tells
	inLog  bool   // it is a segment of the log
	room   uint64 // what the file of a segment takes on the disk
}

// takes is how much of the disk a pack takes.
func (k *pack) takes() uint64 { return max(k.size, k.room) }

// wasted reports whether so little of a pack is alive that it is rewritten. A segment of the log has held other things from the start.
func (k *pack) wasted(alive uint64) bool {
	if k.inLog {
		return alive*2 < k.takes()
	}
	return alive*4 < k.size
}

func (k *pack) appendRow(b []byte) []byte {
	b = append(b, rowVersion, flags(k.inLog))
	b = binary.AppendUvarint(b, k.size)
	return codec.AppendVarint(b, k.expiry)
}

func parsePack(number uint64, row []byte) (*pack, error) {
	r := newReader(row)
	if v := r.Byte(); v != rowVersion {
		return nil, rowError(rowPack, v)
	}
	k := &pack{number: number, inLog: r.Flags(1) != 0, size: r.Uvarint(), expiry: r.Varint()}
	k.listed = k.size
	return k, r.Err()
}

// place is where a block's payload stands. Nothing stands at length 0: for references, and for blocks in which nothing was
// alive when their pack was rewritten.
type place struct {
	pack, offset uint64
	length       uint32
	// inLog says that these bytes are a part of an entry as the log has it. sum is their xxHash64, head what stands before the records in a
	// pack, and ranges which of the bytes are records; see appendRanges.
	inLog        bool
	sum          uint64
	head, ranges string
}

func (at place) append(b []byte) []byte {
	if at.inLog {
		b = append(b, 0) // no pack has that number
	}
	b = binary.AppendUvarint(b, at.pack)
	b = binary.AppendUvarint(b, at.offset)
	b = binary.AppendUvarint(b, uint64(at.length))
	if at.inLog {
		b = binary.LittleEndian.AppendUint64(b, at.sum)
		b = codec.AppendBytes(b, at.head)
		b = codec.AppendBytes(b, at.ranges)
	}
	return b
}

func (r *reader) place() place {
	at := place{pack: r.Uvarint(), offset: r.Uvarint()}
	if at.pack == 0 && at.offset != 0 {
		at.inLog, at.pack, at.offset = true, at.offset, r.Uvarint()
	}
	at.length = uint32(r.UpTo(1<<32 - 1))
	if at.inLog {
		at.sum, at.head, at.ranges = r.Uint64(), r.Text(), r.Text()
	}
	return at
}

// packWriter appends to one pack.
type packWriter struct {
	*pack
	q *packQueue
	packPart
}

// add puts a block's payload behind what was added before and says where it stands.
func (w *packWriter) add(b *block, payload func(dst []byte) []byte) place {
	w.expiry = max(w.expiry, b.lastExpiry)
	return w.append(b.topic, b.base, int(b.bytes), payload)
}

// append is add for anything that has a topic and a number there.
func (w *packWriter) append(topic, base uint64, size int, payload func(dst []byte) []byte) place {
	if room := packHead + 16 + size; cap(w.buf)-len(w.buf) < room {
		grown := w.q.buffer(max(len(w.buf)+room, packChunk+packChunk/4))
		w.buf = append(grown, w.buf...)
	}
	at := len(w.buf)
	buf := append(w.buf, make([]byte, packHead)...)
	buf = payload(buf)
	head := buf[at:]
	length := uint32(len(head) - packHead)
	binary.LittleEndian.PutUint64(head[8:], topic)
	binary.LittleEndian.PutUint64(head[16:], base)
	binary.LittleEndian.PutUint32(head[24:], length)
	binary.LittleEndian.PutUint64(head, xxhash.Sum64(head[8:]))
	w.buf = buf
	w.size = w.start + uint64(len(buf))
	return place{pack: w.number, offset: w.start + uint64(at), length: length}
}

// write has what was added written, if it is a chunk by now or has to be on its way.
func (w *packWriter) write(now bool) error {
	if len(w.buf) == 0 || !now && len(w.buf) < packChunk {
		return nil
	}
	c := w.packPart
	w.start += uint64(alignUp(len(w.buf)))
	w.size, w.buf = w.start, nil
	return w.q.hand(c)
}

// packs are the packs of one generation.
type packs struct {
	fs    vfs.FS
	dir   string
	limit uint64
	queue *packQueue
	log   Log
	least uint64 // how large a payload is that stays in the log

	// Guarded by Engine.mu.

	list map[uint64]*pack
	// cur takes the payloads of blocks, parts the parts of large messages.
	cur, parts *packWriter
	// sealed are files to which nothing is added any more and that were not synced yet, made tells that the directory was not.
	sealed []vfs.File
	made   bool
	last   uint64 // the highest number in use
	grown  growth
	// tail is the pack that is the log's segment of that number, nil while there is none. copies tells that payloads cannot stay in the log.
	tail    *pack
	segment uint64
	copies  bool

	// Guarded by Engine.cpMu.

	durable []pack // those that the durable checkpoint lists

	// mu guards the files open for reading. It is held while one is read, so that none is closed meanwhile.
	mu   sync.RWMutex
	open map[uint64]vfs.File
}

// growth is what happened since the last look at what is alive: it tells when to look again.
type growth struct {
	appended uint64 // bytes
	loosened bool   // something was removed that does not go by itself
	more     bool   // that look has left something to the next checkpoint
	looked   int64  // cluster time of that look
}

// due reports whether to look again, and takes that as done. total is what is stored.
func (g *growth) due(limit, total uint64, now int64) bool {
	if !g.more && g.appended < max(limit, total/4) && (!g.loosened || now < g.looked+packLookMillis) {
		return false
	}
	*g = growth{looked: now}
	return true
}

func newPacks(o *Options, dir string, queue *packQueue) *packs {
	return &packs{fs: o.FS, dir: dir, limit: uint64(o.packBytes), queue: queue, log: o.Log, least: uint64(o.InLogBytes),
		list: make(map[uint64]*pack), open: make(map[uint64]vfs.File)}
}

func (p *packs) path(number uint64) string { return p.fs.PathJoin(p.dir, packName(number)) }

// create begins a new pack, of parts or of blocks.
func (p *packs) create(parts bool) (*packWriter, error) {
	p.last++
	f, err := p.fs.Create(p.path(p.last), vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, fmt.Errorf("creating %s: %w", packName(p.last), err)
	}
	p.made = true
	k := &pack{number: p.last}
	if parts {
		k.expiry = never
	}
	p.list[k.number] = k
	return &packWriter{pack: k, q: p.queue, packPart: packPart{f: openPast(f), pack: k.number}}, nil
}

// throughCache has the system begin to write what it is given, so that a checkpoint finds little left to do.
func throughCache(f vfs.File) vfs.File {
	return cachedFile{vfs.NewSyncingFile(f, vfs.SyncingFileOptions{NoSyncOnClose: true, BytesPerSync: packChunk})}
}

// cachedFile writes a copy: a vfs.File may change what it is given, and readers look at it meanwhile.
type cachedFile struct{ vfs.File }

func (f cachedFile) Write(b []byte) (int, error) { return f.File.Write(slices.Clone(b)) }

// begin makes sure that w, for parts or for blocks, is a pack with room.
func (p *packs) begin(w **packWriter, parts bool) (err error) {
	if *w != nil && (*w).size >= p.limit {
		err = p.seal(w)
	}
	if err == nil && *w == nil {
		*w, err = p.create(parts)
	}
	return err
}

// seal ends a pack.
func (p *packs) seal(w **packWriter) error {
	err := (*w).write(true)
	p.sealed = append(p.sealed, (*w).f)
	*w = nil
	return err
}

// endParts is called when an entry's parts were added, if it had any to copy. They are handed over at once: readers see the open chunk of blocks only.
func (p *packs) endParts() error {
	if p.parts == nil {
		return nil
	}
	return p.parts.write(true)
}

// end is called when an entry's payloads were added.
func (p *packs) end() error {
	if p.cur == nil {
		return nil
	}
	if err := p.cur.write(false); err != nil {
		return err
	}
	return p.queue.show(p.cur.packPart)
}

// close closes all files, without writing or syncing the rest: what is not synced is not listed.
func (p *packs) close() {
	if p == nil {
		return
	}
	p.queue.idle()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range p.sealed {
		_ = f.Close()
	}
	for _, w := range []*packWriter{p.cur, p.parts} {
		if w != nil {
			_ = w.f.Close()
		}
	}
	for _, f := range p.open {
		_ = f.Close() // read only
	}
	p.sealed, p.cur, p.parts, p.open = nil, nil, nil, nil
}

// load notes a listed pack.
func (p *packs) load(number uint64, row []byte) error {
	k, err := parsePack(number, row)
	if err != nil {
		return err
	}
	st, err := p.fs.Stat(p.path(number))
	switch {
	case isNotExist(err):
		return &CorruptError{File: p.path(number), Detail: "missing", Remedy: remedyReplace}
	case err != nil:
		return fmt.Errorf("engine: looking for %s: %w", packName(number), err)
	case st.Size() < int64(k.size):
		return &CorruptError{File: p.path(number), Detail: fmt.Sprintf("has %d bytes of %d", st.Size(), k.size), Remedy: remedyReplace}
	}
	if k.inLog {
		k.room = uint64(st.Size())
	}
	p.list[number] = k
	p.grown.loosened = true // nobody remembers
	p.last = max(p.last, number)
	p.durable = append(p.durable, *k)
	return nil
}

// removeUnlisted removes the packs of entries that the log brings again.
func (p *packs) removeUnlisted() error {
	names, err := p.fs.List(p.dir)
	if err != nil {
		return fmt.Errorf("engine: listing %s: %w", p.dir, err)
	}
	for _, name := range names {
		n, ok := packNumber(name)
		if !ok || p.list[n] != nil {
			continue
		}
		p.last = max(p.last, n)
		if err := p.fs.Remove(p.path(n)); err != nil {
			return fmt.Errorf("engine: removing %s: %w", name, err)
		}
	}
	return nil
}

// errPackGone is returned for a pack that was removed since its place was looked up.
var errPackGone = errors.New("engine: the pack is gone")

// read returns the payload of a block.
func (p *packs) read(topic, base uint64, at place) ([]byte, error) {
	if at.inLog {
		return p.readLog(at)
	}
	buf := make([]byte, packHead+int(at.length))
	if p.queue.read(at, buf) {
		return buf[packHead:], nil
	}
	if err := p.readAt(at.pack, buf, int64(at.offset)); err != nil {
		if errors.Is(err, io.EOF) {
			return nil, p.cut(at)
		}
		return nil, err
	}
	if xxhash.Sum64(buf[8:]) != binary.LittleEndian.Uint64(buf) || binary.LittleEndian.Uint64(buf[8:]) != topic ||
		binary.LittleEndian.Uint64(buf[16:]) != base || binary.LittleEndian.Uint32(buf[24:]) != at.length {
		return nil, p.damaged(at)
	}
	return buf[packHead:], nil
}

func (p *packs) cut(at place) error {
	return &CorruptError{File: p.path(at.pack), Detail: fmt.Sprintf("ends within the block at byte %d", at.offset), Remedy: remedyReplace}
}

func (p *packs) damaged(at place) error {
	return &CorruptError{File: p.path(at.pack), Detail: fmt.Sprintf("the block at byte %d is damaged", at.offset), Remedy: remedyReplace}
}

func (p *packs) readAt(number uint64, buf []byte, off int64) error {
	return p.use(number, func(f vfs.File) error { return readFull(f, buf, off) })
}

// use does something with the file of a pack, open for reading.
func (p *packs) use(number uint64, do func(f vfs.File) error) error {
	p.mu.RLock()
	f := p.open[number]
	if f != nil {
		defer p.mu.RUnlock()
		return do(f)
	}
	p.mu.RUnlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	if f = p.open[number]; f == nil {
		if p.open == nil {
			return ErrClosed
		}
		var err error
		if f, err = p.fs.Open(p.path(number), vfs.RandomReadsOption); isNotExist(err) {
			return errPackGone
		} else if err != nil {
			return fmt.Errorf("engine: opening %s: %w", packName(number), err)
		}
		for n, other := range p.open { // any of them: which one has no effect but on time
			if len(p.open) < packHandles {
				break
			}
			_ = other.Close() // read only
			delete(p.open, n)
		}
		p.open[number] = f
	}
	return do(f)
}

func readFull(f vfs.File, buf []byte, off int64) error {
	n, err := f.ReadAt(buf, off)
	if n == len(buf) {
		return nil
	}
	if err == nil {
		err = io.EOF
	}
	return fmt.Errorf("engine: reading a pack: %w", err)
}

// remove deletes packs that no durable row names any more. One that cannot be deleted goes at the next start.
func (e *Engine) removePacks(dead []*pack) {
	p := e.packs
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, k := range dead {
		if f := p.open[k.number]; f != nil {
			_ = f.Close() // read only
			delete(p.open, k.number)
		}
		remove := p.fs.Remove
		if k.inLog && p.log != nil {
			remove = p.log.Recycle
		}
		if err := remove(p.path(k.number)); err != nil {
			e.o.Logger.Warn("a file that is not needed any more cannot be removed", "file", p.path(k.number), "error", err)
		}
	}
}

// loosen notes that blocks have gone that stood in these packs. One that has something which never expires does not go by itself.
func (e *Engine) loosen(packs map[uint64]bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for n := range packs {
		if k := e.packs.list[n]; k != nil && k.expiry == never {
			e.packs.grown.loosened = true
		}
	}
}

// packWork is what a checkpoint has to do about packs.
type packWork struct {
	ticket uint64
	sealed []vfs.File
	open   []vfs.File
	made   bool
	dead   []*pack
	listed []pack
}

// takePacks lists the packs in the batch of a checkpoint, but for those of which everything has expired by then, and
// those in rewritten. mu is held.
func (e *Engine) takePacks(batch *pebble.Batch, rewritten []uint64) (packWork, error) {
	p := e.packs
	upto := uint64(max(e.stamp.Cluster/expiryUnit, e.swept))
	expired := func(k *pack) bool { return k.expiry != never && expiryTick(k.expiry) <= upto }
	var err error
	switch {
	case p.cur == nil:
	case expired(p.cur.pack):
		err = p.seal(&p.cur)
	default:
		err = p.cur.write(true)
	}
	if err != nil {
		return packWork{}, err
	}
	w := packWork{ticket: p.queue.ticket(), sealed: p.sealed, made: p.made}
	p.sealed, p.made = nil, false
	for _, open := range []*packWriter{p.cur, p.parts} {
		if open != nil {
			w.open = append(w.open, open.f)
		}
	}
	for _, n := range sortedKeys(p.list) {
		k := p.list[n]
		if expired(k) || slices.Contains(rewritten, n) {
			w.dead = append(w.dead, k)
			delete(p.list, n)
			if k == p.tail {
				p.leaveSegment()
			}
			_ = batch.Delete(e.keys.key(rowPack, n), nil) // a batch in memory takes everything
			continue
		}
		if k.size != k.listed {
			k.listed = k.size
			e.put(batch, k.appendRow(e.rowBuf[:0]), rowPack, n)
		}
		w.listed = append(w.listed, *k)
	}
	return w, nil
}

// sync brings to the disk what the checkpoint lists.
func (w *packWork) sync(p *packs) error {
	if err := p.queue.wait(w.ticket); err != nil {
		return err
	}
	for i, f := range w.sealed {
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			for _, f := range w.sealed[i+1:] {
				_ = f.Close()
			}
			return fmt.Errorf("engine: syncing a pack: %w", err)
		}
	}
	for _, f := range w.open {
		if err := f.Sync(); err != nil {
			return fmt.Errorf("engine: syncing a pack: %w", err)
		}
	}
	if w.made {
		return syncDir(p.fs, p.dir)
	}
	return nil
}

// payload returns a block's payload, nil if it is not stored any more. at is its place as it was read. With disk it is what the disk has.
func (e *Engine) payload(topic, base uint64, at place, disk bool) ([]byte, error) {
	if b := e.payloads.get(topic, base); b != nil && !disk {
		return b, nil
	}
	if at.length == 0 {
		return nil, nil
	}
	b, err := e.readPack(topic, base, at, disk, func() (place, error) {
		v, closer, err := e.db.Get(e.keys.key(rowBlock, topic, base))
		if errors.Is(err, pebble.ErrNotFound) {
			return place{}, nil
		}
		if err != nil {
			return place{}, fmt.Errorf("engine: reading a block header: %w", err)
		}
		h, err := parseBlock(topic, base, v)
		if err = errors.Join(err, closer.Close()); err != nil {
			return place{}, err
		}
		return h.at, nil
	})
	if b == nil || err != nil {
		return nil, err
	}
	if !disk {
		e.payloads.put(topic, base, b)
	}
	return b, nil
}

// readPack reads what stands at a place, or where lookup says that it stands now: it may have been rewritten or removed
// since the place was read. It returns nil for what is not stored any more. With disk it is read from the disk itself, and the
// engine goes on if it is damaged: whoever looks decides what to do about it.
func (e *Engine) readPack(topic, base uint64, at place, disk bool, lookup func() (place, error)) ([]byte, error) {
	if disk {
		if err := e.toDisk(at); err != nil {
			return nil, err
		}
	}
	b, err := e.packs.read(topic, base, at)
	for errors.Is(err, errPackGone) {
		old := at
		if at, err = lookup(); err != nil || at.length == 0 {
			return nil, err
		}
		if at == old {
			err = &CorruptError{File: e.packs.path(at.pack), Detail: "missing", Remedy: remedyReplace}
			break
		}
		b, err = e.packs.read(topic, base, at)
	}
	if err != nil {
		if c := (*CorruptError)(nil); errors.As(err, &c) && !disk {
			e.fail(err)
		}
		return nil, err
	}
	return b, nil
}

// toDisk sees to it that what stands at a place is in the file, and that the next read of it comes from the disk.
func (e *Engine) toDisk(at place) error {
	p := e.packs
	if p.queue.holds(at) {
		e.mu.Lock()
		var err error
		if p.cur != nil {
			err = p.cur.write(true)
		}
		ticket := p.queue.ticket()
		e.mu.Unlock()
		if err == nil {
			err = p.queue.wait(ticket)
		}
		if err != nil {
			return err
		}
	}
	err := p.use(at.pack, func(f vfs.File) error {
		forget(f, int64(at.offset), packHead+int64(at.length))
		return nil
	})
	if errors.Is(err, errPackGone) {
		return nil // it was rewritten: the reader looks it up again
	}
	return err
}

// payloadCache holds payloads read last, the oldest dropped first: whoever reads a backlog asks for each block many
// times over.
type payloadCache struct {
	mu    sync.Mutex
	m     map[headerKey][]byte
	order []headerKey
	bytes int64
	limit int64
}

func (c *payloadCache) get(topic, base uint64) []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.m[headerKey{topic, base}]
}

func (c *payloadCache) put(topic, base uint64, payload []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	k := headerKey{topic, base}
	if c.m[k] != nil {
		return
	}
	if c.m == nil {
		c.m = make(map[headerKey][]byte)
	}
	c.m[k] = payload
	c.order = append(c.order, k)
	c.bytes += int64(len(payload)) + 64
	for c.bytes > c.limit && len(c.order) > 0 {
		c.bytes -= int64(len(c.m[c.order[0]])) + 64
		delete(c.m, c.order[0])
		c.order = c.order[1:]
	}
}

func (c *payloadCache) reset(limit int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.m, c.order, c.bytes, c.limit = nil, nil, 0, limit
}
