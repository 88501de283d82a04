package upload

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Upload is a large message that is being uploaded.
type Upload struct {
	ID    uint64
	Topic uint64
	// Session is the client session that opened the upload. Closing it aborts the upload.
	Session  proto.SessionID
	Parts    uint32
	Bytes    int64
	CRC      uint32
	Deadline int64
	// ended is set once a part smaller than limits.PartBytes has arrived. No further part is accepted.
	ended bool
	Dirty bool
}

// Part is an upload part added by the Raft entry being applied.
type Part struct {
	Topic, Upload uint64
	Number        uint32
	Data          []byte
	start         uint32 // offset of data in the entry; 0 for a part made by COPY
}

// deadParts schedules the deletion of the parts of a topic's uploads with IDs in [from, to).
type deadParts struct{ topic, from, to uint64 }

// NewLarge is an upload that the Raft entry being applied has published as a message.
type NewLarge struct {
	Topic  uint64
	Large  proto.Large
	ID     proto.MessageID
	Expiry int64 // cluster time at which the message's parts may be deleted
}

// AddPart applies an UploadPart command. Parts must arrive in order, and a repeated one is ignored.
// From feature level 5 it renews the deadline.
func (us *Set) AddPart(r *proto.Reader, end uint32, res *proto.Result) {
	id, number, data := r.Uvarint(), uint32(r.UpTo(math.MaxUint32)), r.Bytes()
	u := us.ByID[id]
	switch {
	case r.Err() != nil || len(data) == 0 || len(data) > limits.PartBytes:
		res.Code = errs.BadRequest
		return
	case u == nil:
		res.Code = errs.UploadNotFound
		return
	case number < u.Parts:
		if us.Store.Level >= feature.Level5 {
			u.Deadline, u.Dirty = us.Store.Stamp.Cluster+limits.UploadIdleMax.Milliseconds(), true
		}
		return
	case number > u.Parts || u.ended:
		res.Code = errs.Conflict
		return
	}
	most := int64(limits.LargeMessageBytesMax)
	if u.Topic == 0 && us.Store.Level >= feature.Level4 {
		most = limits.TransactionRowBytesMax
	}
	if t := us.Topics.ByInc[u.Topic]; t != nil && t.Settings.MessageBytesMax > 0 {
		most = min(most, t.Settings.MessageBytesMax)
	}
	if u.Bytes+int64(len(data)) > most {
		res.Code = errs.MessageTooLarge
		return
	}
	us.NewParts = append(us.NewParts, Part{u.Topic, u.ID, number, data, end - uint32(len(data))})
	us.Staged.add(u.ID, data)
	if u.Topic == 0 {
		budget.Transient(budget.Buffer(u.Bytes))
	}
	u.Parts++
	u.Bytes += int64(len(data))
	u.CRC = crc32.Update(u.CRC, proto.Castagnoli, data)
	u.ended = len(data) < limits.PartBytes
	u.Deadline = us.Store.Stamp.Cluster + limits.UploadIdleMax.Milliseconds()
	u.Dirty = true
}

// EndLarge ends an upload after an attempt to publish it to t. The parts are kept only if res says that a new message was stored.
func (us *Set) EndLarge(u *Upload, t *topic.Topic, retention block.Retention, res *proto.Result) {
	if res.Code != errs.OK || res.Published.ID(0).Kind == proto.KindDuplicate {
		us.EndUpload(u, true)
		return
	}
	us.EndUpload(u, false)
	expiry := block.ExpiryAfter(us.Store.Stamp.Cluster, retention)
	us.NewLarge = append(us.NewLarge, NewLarge{t.Inc, proto.Large{Topic: u.Topic, Upload: u.ID}, res.Published.ID(0), expiry})
}

// EndUpload removes an upload. If dead is set, it also schedules the deletion of its parts.
func (us *Set) EndUpload(u *Upload, dead bool) {
	delete(us.ByID, u.ID)
	us.Staged.end(u.ID)
	us.removedUploads = append(us.removedUploads, u.ID)
	if dead {
		us.DeadParts = append(us.DeadParts, deadParts{u.Topic, u.ID, u.ID + 1})
		if t := us.Topics.ByInc[u.Topic]; t != nil && us.Store.Effects != nil && us.unused(t) {
			us.Store.Effects.Unused = append(us.Store.Effects.Unused, proto.Watch{Key: t.Name, Version: t.Version()})
		}
	}
	us.Store.DirtyBytes.Add(32)
}

// unused reports whether the topic was created by an upload and has no messages, groups or uploads.
// Any later use, even in this entry, changes its version.
func (us *Set) unused(t *topic.Topic) bool {
	if us.Store.Level < feature.Level2 || t.CreatedByUpload() != t.Version() || t.CreatedByUpload() == us.Store.Index || t.Published() > 0 || len(group.Of(t).ByName) > 0 {
		return false
	}
	for _, u := range us.ByID {
		if u.Topic == t.Inc {
			return false
		}
	}
	return true
}

// EndUploads aborts the uploads that match a predicate.
func (us *Set) EndUploads(which func(u *Upload) bool) {
	for _, u := range us.ByID { // map order does not matter
		if which(u) {
			us.EndUpload(u, true)
		}
	}
}

// PurgeParts drops the parts of all messages of a topic.
func (us *Set) PurgeParts(t *topic.Topic) {
	from := uint64(0)
	for _, id := range order.SortedKeys(us.ByID) {
		if us.ByID[id].Topic == t.Inc {
			us.DeadParts = append(us.DeadParts, deadParts{t.Inc, from, id})
			from = id + 1
		}
	}
	us.DeadParts = append(us.DeadParts, deadParts{t.Inc, from, us.Store.Incarnations + 1})
}

// PutParts writes the current entry's upload parts and the index rows of its large messages.
func (us *Set) PutParts(batch lsm.Batch) error {
	for i := range us.NewParts {
		p := &us.NewParts[i]
		at, err := us.putPart(p)
		if err != nil {
			return err
		}
		AddPart(us.Store.Packs.Lifetimes(at), at)
		us.Store.RowBuf = AppendPart(us.Store.RowBuf[:0], us.Store.Index, at)
		us.Store.Put(batch, us.Store.RowBuf, store.RowPart, p.Topic, p.Upload, uint64(p.Number))
	}
	if err := us.Store.Packs.EndParts(); err != nil {
		return err
	}
	for _, l := range us.NewLarge {
		if l.Expiry != order.Never {
			us.Store.Put(batch, nil, store.RowLargeExpiry, store.ExpiryTick(l.Expiry), l.Large.Topic, l.Large.Upload)
		}
		us.Store.RowBuf = l.appendRow(us.Store.RowBuf[:0], us.Store.Index)
		us.Store.Put(batch, us.Store.RowBuf, store.RowLarge, l.Large.Upload)
	}
	return nil
}

// putPart links to a part in the WAL if it can, and otherwise appends it to the payload file of parts.
func (us *Set) putPart(p *Part) (at pack.Location, err error) {
	head := binary.AppendUvarint(nil, uint64(p.Number))
	if p.start > 0 && us.Store.Packs.Leaves(uint64(len(p.Data))) {
		if at, ok := us.Store.Packs.Link(us.Store.Index, p.Data, p.start, string(head), "", order.Never); ok {
			return at, nil
		}
	}
	return us.Store.Packs.AppendPart(p.Topic, p.Upload, len(p.Data), func(dst []byte) []byte { return append(append(dst, head...), p.Data...) })
}

// appendRow appends the row that maps an upload to its message.
func (l *NewLarge) appendRow(b []byte, index uint64) []byte {
	b = append(b, store.RowVersion)
	for _, v := range []uint64{index, l.Topic, l.Large.Topic} {
		b = binary.AppendUvarint(b, v)
	}
	return proto.AppendMessageID(b, l.ID)
}

// ParseLargeRow decodes the row that maps an upload to its message, and the index of the entry that wrote it.
func ParseLargeRow(row []byte) (l NewLarge, index uint64, err error) {
	r := store.ReadRow(store.RowLarge, row)
	index, l.Topic, l.Large.Topic, l.ID = r.Uvarint(), r.Uvarint(), r.Uvarint(), r.MessageID()
	return l, index, r.Err()
}

// HoldParts keeps the running checkpoint from deleting the parts of the messages that uncopied reports, unless it is
// nil. They are dead letters, and only a copy names its upload.
func (us *Set) HoldParts(uncopied func(topic uint64, id proto.MessageID) (bool, error)) error {
	us.held = make(map[uint64]bool)
	if uncopied == nil {
		return nil
	}
	return us.Store.Scan(store.RowLarge, func(key, row []byte) error {
		l, _, err := ParseLargeRow(row)
		if err != nil {
			return err
		}
		hold, err := uncopied(l.Topic, l.ID)
		if upload, _ := store.KeyPart(key, 0); hold {
			us.held[upload] = true
		}
		return err
	})
}

// DropLarge removes the parts of messages that are gone, unless a group keeps them as dead letters.
func (us *Set) DropLarge(batch lsm.Batch, gone []proto.Large) {
	for _, l := range gone {
		if us.Topics.KeptUploads[l.Upload] || us.held[l.Upload] {
			continue
		}
		us.Store.Packs.Loosen()
		_ = batch.DeleteRange(us.Store.Key(store.RowPart, l.Topic, l.Upload), us.Store.Key(store.RowPart, l.Topic, l.Upload+1), nil)
		_ = batch.Delete(us.Store.Key(store.RowLarge, l.Upload), nil)
	}
}

// LoadPart reads one part of a large message. It takes the locks itself. A message that has expired gives errs.MessageNotFound.
func (us *Set) LoadPart(l proto.Large, number uint32) (data []byte, err error) {
	if err := us.Store.Err(); err != nil {
		return nil, err
	}
	us.Store.DBMu.RLock()
	defer us.Store.DBMu.RUnlock()
	defer us.Store.RecoverCorruption(&err)
	if number >= l.Parts {
		return nil, errs.New(errs.BadRequest, "part %d of %d", number, l.Parts)
	}
	data, err = us.readPart(l.Topic, l.Upload, number, false)
	if err != nil {
		return nil, err
	}
	if data == nil {
		return nil, errs.New(errs.MessageNotFound, "the message expired while it was being delivered")
	}
	want := int64(limits.PartBytes)
	if number == l.Parts-1 {
		want = l.Bytes - int64(number)*limits.PartBytes
	}
	if int64(len(data)) != want {
		return nil, fmt.Errorf("engine: part %d of upload %d has %d bytes instead of %d: %w", number, l.Upload, len(data), want, proto.ErrMalformed)
	}
	return data, nil
}

// readPart reads a stored part, or returns nil if there is none. With disk it bypasses the caches.
func (us *Set) readPart(topic, upload uint64, number uint32, disk bool) ([]byte, error) {
	lookup := func() (at pack.Location, err error) {
		_, err = us.Store.Get(us.Store.Key(store.RowPart, topic, upload, uint64(number)), func(row []byte) (err error) {
			_, at, err = ParsePart(row)
			return err
		})
		return at, err
	}
	at, err := lookup()
	if err != nil || at.Length == 0 {
		return nil, err
	}
	stored, err := us.Store.ReadPack(integrity.PayloadID{Topic: topic, Base: upload, IsPart: true, Part: number}, at, disk, lookup)
	if stored == nil || err != nil {
		return nil, err
	}
	r := proto.NewReader(stored)
	if n := r.Uvarint(); r.Failed || n != uint64(number) {
		return nil, fmt.Errorf("engine: part %d of upload %d is part %d: %w", number, upload, n, proto.ErrMalformed)
	}
	return r.Rest, nil
}

// AppendPart appends a part's row: the Raft index that added it and its location in a payload file.
func AppendPart(b []byte, index uint64, at pack.Location) []byte {
	b = append(b, store.RowVersion)
	b = binary.AppendUvarint(b, index)
	return at.Append(b)
}

// ParsePart decodes what AppendPart wrote.
func ParsePart(row []byte) (index uint64, at pack.Location, err error) {
	r := store.ReadRow(store.RowPart, row)
	index = r.Uvarint()
	at = pack.ReadLocation(&r.Reader.Reader)
	return index, at, r.Err()
}

func (u *Upload) appendRow(b []byte) []byte {
	b = append(b, store.RowVersion, proto.Flags(u.ended))
	for _, v := range []uint64{u.Topic, uint64(u.Session), uint64(u.Parts), uint64(u.Bytes), uint64(u.CRC), uint64(u.Deadline)} {
		b = binary.AppendUvarint(b, v)
	}
	return b
}

func parseUpload(id uint64, row []byte) (*Upload, error) {
	r := store.ReadRow(store.RowUpload, row)
	u := &Upload{ID: id, ended: r.Flags(1) != 0, Topic: r.Uvarint(), Session: proto.SessionID(r.Uvarint()), Parts: uint32(r.UpTo(math.MaxUint32)),
		Bytes: int64(r.UpTo(1 << 50)), CRC: uint32(r.UpTo(math.MaxUint32)), Deadline: int64(r.UpTo(1 << 61))}
	return u, r.Err()
}

// ExpireParts removes the parts of a message that has expired by tick upto. If a group keeps it as a
// dead letter, a later checkpoint checks again.
func (us *Set) ExpireParts(batch lsm.Batch, topic, upload uint64, upto int64) {
	if us.Topics.KeptUploads[upload] || us.held[upload] {
		us.Store.Put(batch, nil, store.RowLargeExpiry, keptRecheckTick(upto), topic, upload)
		return
	}
	from, to := us.Store.Key(store.RowPart, topic, upload), us.Store.Key(store.RowPart, topic, upload+1)
	_ = batch.DeleteRange(from, to, nil)
}

// AbortUpload ends an upload and discards its parts. It reports whether the upload existed.
func (us *Set) AbortUpload(id uint64) bool {
	u := us.ByID[id]
	if u != nil {
		us.EndUpload(u, true)
	}
	return u != nil
}

// ReadUpload returns the first size bytes of an upload that holds a large command or result, not a message. It returns fewer if a
// checkpoint has deleted the upload's parts meanwhile.
func (us *Set) ReadUpload(id uint64, size int64) ([]byte, error) {
	contents := codec.Make(int(size))
	for number := uint32(0); int64(len(contents)) < size; number++ {
		data, err := us.readPart(0, id, number, false)
		if data == nil || err != nil {
			return contents, err
		}
		contents = append(contents, data...)
	}
	return contents, nil
}

// LoadUpload returns the first size bytes of an upload without a topic, like ReadUpload, but takes the locks itself.
func (us *Set) LoadUpload(id uint64, size int64) (contents []byte, err error) {
	us.Store.DBMu.RLock()
	defer us.Store.DBMu.RUnlock()
	if err := us.Store.Err(); err != nil {
		return nil, err
	}
	defer us.Store.RecoverCorruption(&err)
	if contents, err = us.ReadUpload(id, size); err == nil && int64(len(contents)) != size {
		err = errs.Of(errs.UploadNotFound)
	}
	return contents, err
}

// ShareUpload copies an open upload from the engine's state, source, into a script's private state, so that a command there can commit or
// abort it. It does nothing if the script has already ended that upload.
func (us *Set) ShareUpload(source *Set, id uint64) {
	if u := source.ByID[id]; u != nil && !slices.Contains(us.removedUploads, id) {
		own := *u
		us.ByID = map[uint64]*Upload{id: &own}
	}
}

// AddInMemory stores body as an upload in a script's private state, for a large XADD that runs there.
func (us *Set) AddInMemory(body []byte) *proto.Large {
	us.Store.Incarnations++
	u := &Upload{ID: us.Store.Incarnations, Bytes: int64(len(body))}
	for data := range slices.Chunk(body, limits.PartBytes) {
		us.NewParts = append(us.NewParts, Part{Upload: u.ID, Number: u.Parts, Data: data})
		u.Parts++
	}
	us.ByID = map[uint64]*Upload{u.ID: u}
	return &proto.Large{Upload: u.ID, Parts: u.Parts, Bytes: u.Bytes}
}

// SumParts reads the parts of a large message from the disk and returns their size and checksum.
func (us *Set) SumParts(l *proto.Large) (bytes int64, crc uint32, err error) {
	for n := range l.Parts {
		data, err := us.readPart(l.Topic, l.Upload, n, true)
		if err != nil {
			return 0, 0, err
		}
		if data == nil {
			return 0, 0, errs.New(errs.Internal, "part %d of %d is missing on this node's disk", n+1, l.Parts)
		}
		bytes += int64(len(data))
		crc = crc32.Update(crc, proto.Castagnoli, data)
	}
	return bytes, crc, nil
}

// PartOf reads a part of a large message while applying.
func (us *Set) PartOf(topic, upload uint64, number uint32) (data []byte, err error) {
	defer us.Store.RecoverCorruption(&err)
	for i := range us.NewParts {
		if p := &us.NewParts[i]; p.Topic == topic && p.Upload == upload && p.Number == number {
			return p.Data, nil
		}
	}
	if data, err = us.readPart(topic, upload, number, false); err == nil && data == nil {
		err = errors.New("not stored")
	}
	return data, err
}

// AddPart adds the stored bytes of a large message's part to the expiry histogram l.
func AddPart(l *pack.Lifetimes, at pack.Location) {
	l.Add(0, order.Never, at.Overhead()+uint64(at.Length))
}

// EachPart visits the rows of all parts.
func (us *Set) EachPart(visit func(key []byte, index uint64, at pack.Location) error) error {
	return us.Store.Scan(store.RowPart, func(key, row []byte) error {
		index, at, err := ParsePart(row)
		if err != nil {
			return err
		}
		return visit(key, index, at)
	})
}

// keptRecheckTick returns the expiry index tick, one hour after upto, at which the parts of a large dead letter are checked again.
func keptRecheckTick(upto int64) uint64 {
	return uint64(min(upto+3600*1000/store.ExpiryUnit, math.MaxInt64))
}
