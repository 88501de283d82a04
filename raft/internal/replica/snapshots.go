package replica

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/progress"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/sys/pause"
	"tercet.dev/tercet/raft/internal/catchup"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/pin"
)

// A snapshot is sent between nodes in this format:
//
//	magic        u32   "TSNP"
//	header size  u32
//	header             version u8 | index, term, configuration index uvarint | configuration (length-prefixed)
//	                   | files uvarint | { name (length-prefixed) | size uvarint }*
//	header crc   u32   CRC-32C of the header
//	{ content | CRC-32C of the content u32 }*   one per file, in the header's order
//
// Numbers are little-endian. The size is known beforehand, as hraft requires. Version 2 has no packs: its receiver asks for the payloads that it lacks (catchup.go).
// Version 3 has no files: its receiver also asks for the rows in which it differs.
const (
	snapshotMagic     = 0x54534e50
	snapshotRows      = 2
	snapshotDelta     = 3
	snapshotHeaderMax = 16 << 20
	snapshotNameMax   = 1 << 10
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// installGrace is how long the log entries after a snapshot are kept once the snapshot has been sent, so that the follower finds the
// entries it needs next.
const installGrace = 30 * time.Second

const (
	// An export's files are released once its receiver has made no progress for stallTimeout, or for
	// LowDiskTimeout while the disk is close to its reserve. The transfer stays open, because a receiver
	// that has everything is silent while it verifies. If it needed more, it was only slow, and the
	// timeouts double, up to stallDoublingsMax times.
	stallTimeout      = 30 * time.Second
	LowDiskTimeout    = 10 * time.Second
	stallDoublingsMax = 4
	// silentLogMax is how long the log is kept for a receiver that may be verifying.
	silentLogMax = 10 * time.Minute
)

// verifiedFor is how long a check of the store's checksums stays valid while no follower reads a snapshot. Raft keeps opening snapshots for
// a node that it cannot reach, and each would otherwise repeat the check.
const verifiedFor = time.Hour

// snapshots implements hraft.SnapshotStore. There is exactly one snapshot: the engine's durable checkpoint
// (decision 2). Nothing is stored here.
type snapshots struct {
	store *engine.Engine
	// room returns how many bytes a received snapshot may take.
	room func() int64
	// releaseSpares is wal.WAL.ReleaseSpares.
	releaseSpares func(bool)
	log           hclog.Logger
	// grace is how long the log is kept after a snapshot was sent: installGrace, except in tests.
	grace time.Duration
	// verify checks the tables before an export.
	verify func() error
	// origin returns where the snapshot that is arriving gets its payloads, and sender names its node.
	origin func() Origin
	sender func() string
	// verifiedAt is when the store's checksums were last verified, or zero if a follower has read a snapshot since. The semaphore sending
	// guards it.
	verifiedAt time.Time
	// shortage is set while the last snapshot was refused for lack of room.
	shortage atomic.Pointer[shortage]
	// deltaFailed is set if the last snapshot was of version 3 and failed for another reason, such as
	// damage in this node's tables.
	deltaFailed atomic.Bool

	// installing is set from the start of a received snapshot until the engine has opened it, or it has failed.
	installing atomic.Pointer[catchup.Install]

	// supplying is the latest export, or nil.
	supplying    atomic.Pointer[export]
	pins         pin.Set
	verification verification
	// doublings is how often the next export's timeouts are doubled.
	doublings atomic.Int32

	mu sync.Mutex
	// exports holds the snapshots that are being sent or were sent recently enough that the log entries after them are still kept.
	exports map[*export]struct{}
	// sending is a semaphore that allows one export at a time. stop cancels the wait for it.
	sending chan struct{}
	stop    <-chan struct{}
}

func newSnapshots(e *engine.Engine, room func() int64, log hclog.Logger) *snapshots {
	return &snapshots{store: e, room: room, log: log, grace: installGrace,
		releaseSpares: func(bool) {},
		exports:       make(map[*export]struct{}), sending: make(chan struct{}, 1), verify: func() error { return nil },
		origin: func() Origin { return Origin{} }, sender: func() string { return "the leader" }}
}

func hraftMeta(m proto.Meta, id string, size int64) *hraft.SnapshotMeta {
	return &hraft.SnapshotMeta{
		Version: hraft.SnapshotVersionMax, ID: id, Index: m.Index, Term: m.Term, Size: size,
		Configuration: hraft.DecodeConfiguration(m.Configuration), ConfigurationIndex: m.ConfigurationIndex,
	}
}

// List implements hraft.SnapshotStore.
func (s *snapshots) List() ([]*hraft.SnapshotMeta, error) {
	m := s.store.Durable()
	if m.Index == 0 || len(m.Configuration) == 0 {
		return nil, nil
	}
	return []*hraft.SnapshotMeta{hraftMeta(m, fmt.Sprintf("%d-%d", m.Term, m.Index), 0)}, nil
}

// Open implements hraft.SnapshotStore. It returns no data: a snapshot that was just received is
// already on disk, and one to be sent is exported by raftTransport, which knows the receiver.
func (s *snapshots) Open(id string) (*hraft.SnapshotMeta, io.ReadCloser, error) {
	meta := hraftMeta(s.store.Durable(), id, 0)
	return meta, unexported{io.NopCloser(bytes.NewReader(nil)), meta}, nil
}

// open exports the durable checkpoint and streams it in that version of the format. receiver is for operators.
func (s *snapshots) open(version byte, receiver string) (*hraft.SnapshotMeta, io.ReadCloser, error) {
	pause.Point("snapshot: open")
	// Wait for a running export instead of failing, because Raft would retry, and log the error, with every append.
	select {
	case s.sending <- struct{}{}:
	case <-s.stop:
		return nil, nil, hraft.ErrRaftShutdown
	}
	x, err := s.export()
	if err != nil {
		s.verifiedAt = time.Time{}
		<-s.sending
		return nil, nil, err
	}
	if version == snapshotDelta {
		if sizeOf(x.Files) < DeltaBytesMin {
			version = snapshotRows
		} else {
			x.Files = nil
		}
	}
	header := encodeSnapshotHeader(version, x)
	size := int64(len(header)+crc32.Size*len(x.Files)) + sizeOf(x.Files)
	e := &export{s: s, x: x, version: version, index: x.Meta.Index, doublings: s.doublings.Load(), head: bytes.NewReader(header)}
	timeouts := pin.Timeouts{Normal: stallTimeout << e.doublings, LowDisk: LowDiskTimeout << e.doublings}
	e.pin = s.pins.Add("snapshot for "+receiver, timeouts, e.release)
	s.mu.Lock()
	s.exports[e] = struct{}{}
	s.mu.Unlock()
	s.supplying.Store(e)
	s.log.Info("sending a snapshot", "to", receiver, "index", x.Meta.Index, "term", x.Meta.Term, "bytes", size, "files", len(x.Files))
	return hraftMeta(x.Meta, "", size), e, nil
}

func sizeOf(files []engine.ExportFile) (size int64) {
	for _, f := range files {
		size += f.Size
	}
	return size
}

// export verifies the store and exports its checkpoint. The caller holds the semaphore sending.
func (s *snapshots) export() (*engine.Export, error) {
	if time.Since(s.verifiedAt) > verifiedFor {
		if err := s.verify(); err != nil {
			return nil, fmt.Errorf("verifying the snapshot to be sent: %w", err)
		}
		s.verifiedAt = time.Now()
	}
	return s.store.ExportRows()
}

func (r *Replica) leaderName() string {
	if !r.started.Load() || r.RaftLeader() == "" {
		return "the leader"
	}
	return "node " + datadir.NameOf(r.RaftLeader())
}

// floor returns the lowest index of the snapshots that are being sent or were sent recently. The log must be kept from there. ok is
// false if there is none.
func (s *snapshots) floor() (index uint64, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for e := range s.exports {
		unread := e.pin.Released() && !e.begun.Load()
		if unread || e.pin.Idle(time.Now()) > silentLogMax || !e.closedAt.IsZero() && time.Since(e.closedAt) > s.grace {
			delete(s.exports, e)
			continue
		}
		if !ok || e.index < index {
			index, ok = e.index, true
		}
	}
	return index, ok
}

func encodeSnapshotHeader(version byte, x *engine.Export) []byte {
	b := make([]byte, 8, 1024)
	b = append(b, version)
	b = binary.AppendUvarint(b, x.Meta.Index)
	b = binary.AppendUvarint(b, x.Meta.Term)
	b = binary.AppendUvarint(b, x.Meta.ConfigurationIndex)
	b = codec.AppendBytes(b, x.Meta.Configuration)
	b = binary.AppendUvarint(b, uint64(len(x.Files)))
	for _, f := range x.Files {
		b = codec.AppendBytes(b, f.Name)
		b = binary.AppendUvarint(b, uint64(f.Size))
	}
	binary.LittleEndian.PutUint32(b, snapshotMagic)
	binary.LittleEndian.PutUint32(b[4:], uint32(len(b)-8))
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b[8:], castagnoli))
}

// export is a snapshot being sent.
type export struct {
	s         *snapshots
	x         *engine.Export
	version   byte
	index     uint64
	pin       *pin.Pin
	doublings int32
	closedAt  time.Time // guarded by s.mu

	// begun is set by the first read.
	begun atomic.Bool

	head io.Reader // the stream's header, or the previous file's checksum, still to be sent
	next int       // index of the next file to send
	file io.ReadCloser
	left int64
	sum  hash.Hash32
}

// use serves one request of the receiver.
func (e *export) use(serve func() error) error {
	err := e.pin.Use(func() error {
		e.begun.Store(true)
		return serve()
	})
	if errors.Is(err, pin.ErrStalled) && e.begun.Load() {
		e.s.doublings.Store(min(e.doublings+1, stallDoublingsMax))
	}
	return err
}

// Read implements io.Reader.
func (e *export) Read(p []byte) (n int, err error) {
	err = e.use(func() error {
		n, err = e.read(p)
		return err
	})
	return n, err
}

func (e *export) read(p []byte) (int, error) {
	for {
		if e.head != nil {
			n, err := e.head.Read(p)
			if n > 0 {
				return n, nil
			}
			if err != io.EOF {
				return 0, err
			}
			e.head = nil
		}
		if e.file == nil {
			if e.next == len(e.x.Files) {
				return 0, io.EOF
			}
			f := e.x.Files[e.next]
			r, err := e.x.Open(f.Name)
			if err != nil {
				return 0, err
			}
			e.next++
			e.file, e.left, e.sum = r, f.Size, crc32.New(castagnoli)
		}
		if e.left == 0 {
			err := e.file.Close()
			e.file = nil
			if err != nil {
				return 0, err
			}
			e.head = bytes.NewReader(binary.LittleEndian.AppendUint32(nil, e.sum.Sum32()))
			continue
		}
		n, err := e.file.Read(p[:min(int64(len(p)), e.left)])
		e.left -= int64(n)
		_, _ = e.sum.Write(p[:n])
		if err == io.EOF && e.left > 0 {
			return n, fmt.Errorf("snapshot file %s is shorter than listed", e.x.Files[e.next-1].Name)
		}
		if err == io.EOF {
			err = nil
		}
		return n, err
	}
}

// Close implements io.Closer.
func (e *export) Close() error {
	e.s.supplying.CompareAndSwap(e, nil)
	if e.begun.Load() && !e.pin.Released() {
		e.s.doublings.Store(0)
	}
	e.s.mu.Lock()
	e.closedAt = time.Now()
	e.s.mu.Unlock()
	return e.pin.Close()
}

// release deletes the export's files, and lets the next export begin.
func (e *export) release() error {
	if e.file != nil {
		_ = e.file.Close() // opened read-only, so Close cannot lose data
	}
	err := e.x.Close()
	if e.begun.Load() {
		e.s.verifiedAt = time.Time{}
	}
	<-e.s.sending
	return err
}

// Create implements hraft.SnapshotStore, for a snapshot that another node sends.
func (s *snapshots) Create(_ hraft.SnapshotVersion, index, term uint64, c hraft.Configuration, cIndex uint64, _ hraft.Transport) (hraft.SnapshotSink, error) {
	in, err := s.store.BeginInstall()
	if err != nil {
		return nil, err
	}
	k := &sink{s: s, in: in, want: proto.Meta{Index: index, Term: term, Configuration: hraft.EncodeConfiguration(c), ConfigurationIndex: cIndex},
		id: fmt.Sprintf("%d-%d", term, index), origin: s.origin()}
	k.report(progress.CatchUp{Step: progress.Copy})
	r, w := io.Pipe()
	k.w = w
	k.done = make(chan error, 1)
	go func() {
		err := k.receive(bufio.NewReaderSize(r, 256<<10))
		k.noteFailure(err)
		_ = r.CloseWithError(err) // after a successful install this only rejects further writes, because the whole stream has been read
		k.done <- err
	}()
	s.log.Info("receiving a snapshot", "index", index, "term", term)
	return k, nil
}

// sink receives a snapshot. Its Close makes the snapshot the node's durable state (decision 2).
type sink struct {
	s    *snapshots
	in   *engine.Install
	id   string
	want proto.Meta
	got  proto.Meta
	w    *io.PipeWriter
	done chan error
	over bool
	// version is the format's.
	version byte
	origin  Origin
	// fileBytes is the size of the stream's files, and room what was available before they came.
	fileBytes, room int64
}

// ID implements hraft.SnapshotSink.
func (k *sink) ID() string { return k.id }

// report puts the install's progress in this node's status message.
func (k *sink) report(p progress.CatchUp) {
	k.s.installing.Store(&catchup.Install{Index: k.want.Index, CatchUp: p})
}

// abort deletes what has been received.
func (k *sink) abort() error {
	k.s.installing.Store(nil)
	return k.in.Abort()
}

// Write implements io.Writer.
func (k *sink) Write(p []byte) (int, error) { return k.w.Write(p) }

// Close implements io.Closer. It verifies and syncs the snapshot, and makes it the current state.
func (k *sink) Close() error {
	pause.Point("snapshot: install")
	if k.over {
		return nil
	}
	k.over = true
	_ = k.w.Close()
	if err := <-k.done; err != nil {
		return errors.Join(err, k.abort())
	}
	if k.got.Index != k.want.Index || k.got.Term != k.want.Term || k.got.ConfigurationIndex != k.want.ConfigurationIndex {
		return errors.Join(fmt.Errorf("the snapshot is at entry %d, term %d, but the leader announced entry %d, term %d",
			k.got.Index, k.got.Term, k.want.Index, k.want.Term), k.abort())
	}
	t, err := k.commit()
	k.noteFailure(err)
	// The files passed the transfer's checksums, so any damage is in the sender's store.
	if c, damaged := errors.AsType[*engine.CorruptError](err); damaged && k.s.store.Err() == nil {
		err = fmt.Errorf("the snapshot is damaged on its sender, %s: %s: %s", k.s.sender(), filepath.Base(c.File), c.Detail)
	}
	if err != nil {
		return errors.Join(err, k.abort())
	}
	k.s.log.Info("snapshot installed", "index", k.got.Index, "term", k.got.Term, "file_bytes", k.fileBytes, "row_bytes", t.RowBytes,
		"fetched_bytes", t.FetchedBytes, "reused_bytes", t.ReusedBytes, "unreadable_payloads", t.Unreadable)
	return nil
}

// Cancel implements hraft.SnapshotSink.
func (k *sink) Cancel() error {
	if k.over {
		return nil
	}
	k.over = true
	_ = k.w.CloseWithError(errors.New("the transfer was cancelled"))
	<-k.done //nolint:errcheck // the receiver's error is expected, as the install was abandoned
	return k.abort()
}

// receive writes the incoming snapshot stream to the files of a new store.
func (k *sink) receive(r *bufio.Reader) error {
	var fixed [8]byte
	if _, err := io.ReadFull(r, fixed[:]); err != nil {
		return fmt.Errorf("reading the snapshot's header: %w", err)
	}
	if binary.LittleEndian.Uint32(fixed[:]) != snapshotMagic {
		return errors.New("not a snapshot")
	}
	n := binary.LittleEndian.Uint32(fixed[4:])
	if n > snapshotHeaderMax {
		return fmt.Errorf("a snapshot header of %d bytes is too long", n)
	}
	header := make([]byte, int(n)+crc32.Size)
	if _, err := io.ReadFull(r, header); err != nil {
		return fmt.Errorf("reading the snapshot's header: %w", err)
	}
	if binary.LittleEndian.Uint32(header[n:]) != crc32.Checksum(header[:n], castagnoli) {
		return errors.New("the snapshot's header is damaged")
	}
	meta, files, err := decodeSnapshotHeader(header[:n])
	if err != nil {
		return err
	}
	k.got, k.version, k.room = meta, header[0], k.s.room()
	k.fileBytes = sizeOf(files)
	if err := integrity.CheckRoom(k.fileBytes, k.room); err != nil {
		return err
	}
	var received int64
	for _, f := range files {
		if err := k.receiveFile(r, f); err != nil {
			return fmt.Errorf("snapshot file %s: %w", f.Name, err)
		}
		received += f.Size
		k.report(progress.CatchUp{Step: progress.Copy, Done: received, Total: k.fileBytes})
	}
	if _, err := r.ReadByte(); err != io.EOF {
		return errors.New("the snapshot is longer than announced")
	}
	return nil
}

func (k *sink) receiveFile(r io.Reader, f engine.ExportFile) error {
	w, err := k.in.Create(f.Name)
	if err != nil {
		return err
	}
	sum := crc32.New(castagnoli)
	// Hash before writing, because Pebble's files may modify the buffer passed to Write.
	_, err = io.CopyN(io.MultiWriter(sum, w), r, f.Size)
	if err = cmp.Or(err, w.Close()); err != nil {
		return err
	}
	var want [crc32.Size]byte
	if _, err := io.ReadFull(r, want[:]); err != nil {
		return err
	}
	if binary.LittleEndian.Uint32(want[:]) != sum.Sum32() {
		return errors.New("checksum mismatch")
	}
	return nil
}

func decodeSnapshotHeader(b []byte) (proto.Meta, []engine.ExportFile, error) {
	r := codec.Reader{Rest: b}
	if v := r.Byte(); v < snapshotRows || v > snapshotDelta {
		return proto.Meta{}, nil, fmt.Errorf("snapshot version %d is unknown", v)
	}
	m := proto.Meta{Index: r.Uvarint(), Term: r.Uvarint(), ConfigurationIndex: r.Uvarint()}
	m.Configuration = append([]byte(nil), r.Bytes()...)
	n := r.Uvarint()
	if n > uint64(len(r.Rest)) {
		r.Failed = true
		n = 0
	}
	files := make([]engine.ExportFile, 0, n)
	for range n {
		f := engine.ExportFile{Name: string(r.Bytes()), Size: int64(r.Uvarint())}
		if f.Size < 0 || len(f.Name) == 0 || len(f.Name) > snapshotNameMax || strings.ContainsAny(f.Name, "/\\\x00") || f.Name == "." || f.Name == ".." {
			r.Failed = true
		}
		files = append(files, f)
	}
	if r.Failed || len(r.Rest) > 0 {
		return proto.Meta{}, nil, errors.New("the snapshot's header cannot be read")
	}
	return m, files, nil
}
