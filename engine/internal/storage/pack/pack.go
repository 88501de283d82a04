// Package pack stores message payloads in append-only files next to Pebble's. A pack is either written by this package in chunks, or is a
// hard link to a WAL segment that already holds the payloads. The engine stores the Location of each payload.
//
// A pack is synced before the checkpoint that lists it is committed, and is read only up to the listed size. Bytes beyond that, and
// unlisted packs, belong to entries that the log replays.
package pack

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/internal/codec"
)

const (
	packPrefix = "pack-"
	// packHead is the size of the header before each payload: u64 checksum of the rest, u64 topic, u64 base offset and u32 length, all
	// little-endian.
	packHead = 8 + 8 + 8 + 4
	// Never is the expiry of payloads that do not expire.
	Never = math.MaxInt64
	// packHandles is the maximum number of packs that are open for reading.
	packHandles = 64
)

// Name returns the file name of a pack.
func Name(n uint64) string { return fmt.Sprintf("%s%06d", packPrefix, n) }

// Number is the inverse of Name.
func Number(name string) (uint64, bool) {
	n, err := strconv.ParseUint(strings.TrimPrefix(name, packPrefix), 10, 64)
	return n, err == nil && Name(n) == name
}

// pack is the metadata of one append-only file of message payloads.
type pack struct {
	number uint64
	size   uint64
	expiry int64  // expiry of its last message; Never if it holds parts of large messages
	listed uint64 // the file size recorded in the pack's checkpoint row
	inLog  bool   // the pack is a hard link to a WAL segment
	room   uint64 // file size of the linked WAL segment
	usage
}

// takes returns the pack's size on disk.
func (k *pack) takes() uint64 { return max(k.size, k.room) }

func (k *pack) appendRow(b []byte) []byte {
	b = codec.AppendBool(b, k.inLog)
	b = binary.AppendUvarint(b, k.size)
	return codec.AppendVarint(b, k.expiry)
}

func parsePack(number uint64, row []byte) (*pack, error) {
	r := codec.Reader{Rest: row}
	k := &pack{number: number, inLog: r.Bool(), size: r.Uvarint(), expiry: r.Varint()}
	k.listed = k.size
	return k, r.Err()
}

type packWriter struct {
	*pack
	q *packQueue
	packPart
}

// append adds a payload to the write buffer and returns its location.
func (w *packWriter) append(topic, base uint64, size int, expiry int64, payload func(dst []byte) []byte) Location {
	w.expiry = max(w.expiry, expiry)
	if room := packHead + 16 + size; cap(w.buf)-len(w.buf) < room {
		grown := w.q.buffer(max(len(w.buf)+room, w.nextCapacity()))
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
	return Location{Pack: w.number, offset: w.start + uint64(at), Length: length}
}

// nextCapacity doubles the buffer of a chunk that waits for room in the queue.
func (w *packWriter) nextCapacity() int {
	if !w.q.full() {
		return packChunk + packChunk/4
	}
	return min(2*max(len(w.buf), packChunk), packChunkMax+packChunk)
}

// write queues the buffer for writing if it holds a full chunk, or if now is set.
func (w *packWriter) write(now bool) error {
	due := len(w.buf) >= packChunkMax || len(w.buf) >= packChunk && !w.q.full()
	if len(w.buf) == 0 || !now && !due {
		return nil
	}
	c := w.packPart
	w.start += uint64(alignUp(len(w.buf)))
	w.size, w.buf = w.start, nil
	return w.q.hand(c)
}

// Options configure a Set.
type Options struct {
	FS  vfs.FS
	Dir string
	// Limit is the size at which a new pack is started.
	Limit uint64
	// Payloads of at least InLogBytes are linked from Log instead of copied. With a nil Log, all are copied.
	Log        Log
	InLogBytes uint64
	Logger     hclog.Logger
	// Gate is shared by the sets on one disk. If it is nil, the set has its own.
	Gate *Gate
	// Spawn runs the chunk writer in the background. Fail is called when a write fails.
	Spawn func(func())
	Fail  func(error)
	// SyncDir syncs Dir.
	SyncDir func() error
	// Corrupt makes the error for a damaged file.
	Corrupt func(file, detail string) error
	// Repairs makes Load record a missing, short or inaccessible file in Set.Damage instead of failing.
	Repairs bool
}

// Set is the payload files (packs) of one store. Reading is safe from any goroutine. The other methods need the engine's lock unless they
// say otherwise.
type Set struct {
	// Damage is the damage found so far.
	Damage Damage

	o     Options
	fs    vfs.FS
	queue *packQueue

	// Guarded by store.Store.Mu.

	list map[uint64]*pack
	// cur receives the payloads of blocks, and parts the parts of large messages.
	cur, parts *packWriter
	// sealed holds the finished payload files that still need a sync. made is set if a file was created, so that the directory needs a sync
	// too.
	sealed []vfs.File
	made   bool
	last   uint64 // the highest pack number in use
	scans  scans
	// placeholder is the pack that Placeholder fills, and promised the size of its payloads.
	placeholder *pack
	promised    uint64
	// tail is the payload file that hard-links the current WAL segment, or nil, and segment is that segment's number. copies is set once
	// linking has failed, so that payloads are copied instead.
	tail *pack
	// The log entry linkedIndex begins at linkedOffset in tail.
	linkedIndex, linkedOffset uint64
	segment                   uint64
	copies                    bool

	// Guarded by store.Store.CheckpointMu.

	durable []pack // the packs that the durable checkpoint lists

	// mu guards open. It is held during each read, so that the file is not closed meanwhile.
	mu   sync.RWMutex
	open map[uint64]vfs.File
}

// New returns an empty set. Load adds the packs of a checkpoint.
func New(o Options) *Set {
	if o.Gate == nil {
		o.Gate = NewGate()
	}
	return &Set{o: o, fs: o.FS, queue: newPackQueue(o.Spawn, o.Fail), list: make(map[uint64]*pack), open: make(map[uint64]vfs.File)}
}

// Path returns the path of a pack.
func (p *Set) Path(number uint64) string { return p.fs.PathJoin(p.o.Dir, Name(number)) }

func (p *Set) create() (*packWriter, error) {
	p.last++
	f, err := p.fs.Create(p.Path(p.last), vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, fmt.Errorf("creating %s: %w", Name(p.last), err)
	}
	p.made = true
	k := &pack{number: p.last}
	p.list[k.number] = k
	return &packWriter{pack: k, q: p.queue, packPart: packPart{f: openPast(f), pack: k.number}}, nil
}

// throughCache wraps a file so that writeback starts early, which keeps the sync at the next checkpoint short.
func throughCache(f vfs.File) vfs.File {
	return cachedFile{vfs.NewSyncingFile(f, vfs.SyncingFileOptions{NoSyncOnClose: true, BytesPerSync: packChunk})}
}

// cachedFile copies each buffer before writing it, because a vfs.File may modify the buffer while readers still use it.
type cachedFile struct{ vfs.File }

func (f cachedFile) Write(b []byte) (int, error) { return f.File.Write(slices.Clone(b)) }

// Append adds the payload of a block, which is needed until expiry. payload appends its bytes, about size of them, to dst. Topic and base
// offset are stored with it and checked by Read.
func (p *Set) Append(topic, base uint64, size int, expiry int64, payload func(dst []byte) []byte) (Location, error) {
	return p.append(&p.cur, topic, base, size, expiry, payload)
}

// AppendPart adds a part of a large message. Parts have packs of their own, which never expire: a part is written before its message's
// retention is known.
func (p *Set) AppendPart(topic, upload uint64, size int, payload func(dst []byte) []byte) (Location, error) {
	return p.append(&p.parts, topic, upload, size, Never, payload)
}

func (p *Set) append(w **packWriter, topic, base uint64, size int, expiry int64, payload func(dst []byte) []byte) (at Location, err error) {
	if *w != nil && (*w).size >= p.o.Limit {
		err = p.seal(w)
	}
	if err == nil && *w == nil {
		*w, err = p.create()
	}
	if err != nil {
		return at, err
	}
	return (*w).append(topic, base, size, expiry, payload), nil
}

// seal writes the buffered data of a payload file and stops appending to it.
func (p *Set) seal(w **packWriter) error {
	err := (*w).write(true)
	p.sealed = append(p.sealed, (*w).f)
	*w = nil
	return err
}

func (p *Set) sealIfOpen(k *pack) error {
	for _, w := range []**packWriter{&p.cur, &p.parts} {
		if *w != nil && (*w).pack == k {
			return p.seal(w)
		}
	}
	return nil
}

// EndParts must be called after a log entry's parts of large messages were added. It queues the parts for writing at once, because readers
// can see queued data but not the write buffer for parts.
func (p *Set) EndParts() error {
	if p.parts == nil {
		return nil
	}
	return p.parts.write(true)
}

// End must be called after a log entry's payloads were added. It makes them readable.
func (p *Set) End() error {
	if p.cur == nil {
		return nil
	}
	if err := p.cur.write(false); err != nil {
		return err
	}
	return p.queue.show(p.cur.packPart)
}

// Close closes all files without writing or syncing buffered data, which no checkpoint refers to.
func (p *Set) Close() {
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
		_ = f.Close() // opened read-only, so Close cannot lose data
	}
	p.sealed, p.cur, p.parts, p.open = nil, nil, nil, nil
}

// Load adds a pack from its checkpoint row, and checks that its file is long enough.
func (p *Set) Load(number uint64, row []byte) error {
	k, err := parsePack(number, row)
	if err != nil {
		return err
	}
	size, damage, err := p.stat(number, k.size)
	switch {
	case err != nil:
		return err
	case damage != "" && !p.o.Repairs:
		return p.o.Corrupt(p.Path(number), damage)
	case damage != "":
		p.Damage.Mark(number, damage)
	case k.size == 0:
		p.Damage.Mark(number, PlaceholderDetail)
	}
	if k.inLog {
		k.room = size
	}
	p.list[number] = k
	k.scanned.Add(0, k.expiry, k.takes()) // assume that the whole file is live until the first scan for garbage
	p.Loosen()
	p.last = max(p.last, number)
	p.durable = append(p.durable, *k)
	return nil
}

// stat returns the size of a pack's file, and a description of the damage if it is missing or shorter than want.
func (p *Set) stat(number, want uint64) (size uint64, damage string, err error) {
	st, err := p.fs.Stat(p.Path(number))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return 0, "missing", nil
	case err != nil && p.o.Repairs:
		return 0, err.Error(), nil
	case err != nil:
		return 0, "", fmt.Errorf("engine: looking for %s: %w", Name(number), err)
	case st.Size() < int64(want):
		damage = fmt.Sprintf("has %d bytes, expected at least %d", st.Size(), want)
	}
	return uint64(st.Size()), damage, nil
}

// Reserve keeps new packs from taking the numbers up to number.
func (p *Set) Reserve(number uint64) { p.last = max(p.last, number) }

// RemoveUnlisted deletes the payload files that the checkpoint does not list. Log replay recreates their contents.
func (p *Set) RemoveUnlisted() error {
	names, err := p.fs.List(p.o.Dir)
	if err != nil {
		return fmt.Errorf("engine: listing %s: %w", p.o.Dir, err)
	}
	for _, name := range names {
		n, ok := Number(name)
		if !ok || p.list[n] != nil {
			continue
		}
		p.last = max(p.last, n)
		if err := p.fs.Remove(p.Path(n)); err != nil {
			return fmt.Errorf("engine: removing %s: %w", name, err)
		}
	}
	return nil
}
