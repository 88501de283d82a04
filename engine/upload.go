package engine

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/delay"
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/pack"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
)

// Large messages. An upload is replicated state. Its parts are stored in packs, each located by a
// row (L). The commit publishes a record that names the upload instead of holding a body. Parts
// bypass all caches, so a node's memory does not grow with their size.
//
// The next checkpoint deletes the parts of an upload that was aborted or whose commit was a
// duplicate. A message's parts are deleted when it expires (rows H), with its topic, or some time
// after it is removed (rows l).

// upload is a large message that is being uploaded.
type upload struct {
	id    uint64
	topic uint64
	// intake is the client session that opened the upload. Closing it aborts the upload.
	intake   proto.IntakeID
	parts    uint32
	bytes    int64
	crc      uint32
	deadline int64
	// ended is set after a short part, which must be the last.
	ended bool
	dirty bool
}

// part is an upload part added by the Raft entry being applied.
type part struct {
	topic, upload uint64
	number        uint32
	data          []byte
	start         uint32 // offset of data in the entry; 0 for a part made by COPY
}

// deadParts schedules the deletion of the parts of a topic's uploads with IDs in [from, to).
type deadParts struct{ topic, from, to uint64 }

// newLarge is an upload that the Raft entry being applied has published as a message.
type newLarge struct {
	topic  uint64
	large  proto.Large
	id     proto.MessageID
	expiry int64 // when its parts may be deleted
}

func applyUploadOpen(sh *shardState, r *proto.Reader, res *proto.Result) error {
	name, key, deployment := r.Bytes(), r.Bytes(), r.Bytes()
	if r.Err() != nil || len(key) > limits.IdempotencyKeyBytesMax || len(deployment) > limits.NameBytesMax {
		res.Code = errs.BadRequest
		return nil
	}
	var node proto.NodeID
	if in := sh.Sessions.ByID[sh.Session]; in != nil {
		node = in.Node
	}
	count := 0
	for _, u := range sh.Uploads.uploads {
		if in := sh.Sessions.ByID[u.intake]; in == nil && node == "" || in != nil && in.Node == node {
			count++
		}
	}
	if count >= limits.UploadsPerNodeMax {
		res.Code, res.RetryAfter = errs.TooManyUploads, time.Second
		return nil
	}
	t := &topic.Topic{} // the upload of a large XADD has no topic
	if len(name) > 0 {
		var code errs.Code
		old := sh.Topics.ByName[string(name)]
		if t, code = sh.ensureTopic(name); code != errs.OK {
			res.Code = code
			return nil
		}
		switch {
		case old == nil:
			t.CreatedByUpload = sh.Index
		case sh.Level >= feature.Level2 && t.Published == 0:
			// Change the topic's version, so that a pending deletion of it as unused fails.
			unused := t.CreatedByUpload == t.Changed
			sh.Topics.MarkChanged(t)
			if unused {
				t.CreatedByUpload = sh.Index
			}
		}
	} else if len(key)+len(deployment) > 0 {
		res.Code = errs.BadRequest
		return nil
	}
	now := sh.Stamp.Cluster
	if len(key) > 0 {
		original, held, err := sh.Dedup.FindKey(sh.Dedup.HashKey(t, deployment, key), now)
		if err != nil {
			return err
		}
		if held {
			res.Published = proto.Published{Shard: sh.Config.Shard, Index: sh.Index, Pos: sh.Pos, Count: 1, Kinds: []proto.MessageKind{proto.KindDuplicate}, Originals: []proto.MessageID{original}}
			sh.Pos++
			return nil
		}
	}
	sh.Incarnations++
	u := &upload{id: sh.Incarnations, topic: t.Inc, intake: sh.Session, deadline: now + limits.UploadIdleMax.Milliseconds(), dirty: true}
	sh.Uploads.uploads[u.id] = u
	res.Upload = u.id
	sh.DirtyBytes.Add(64)
	return nil
}

func (us *uploadState) applyUploadPart(r *proto.Reader, end uint32, res *proto.Result) {
	id, number, data := r.Uvarint(), uint32(r.UpTo(math.MaxUint32)), r.Bytes()
	u := us.uploads[id]
	switch {
	case r.Err() != nil || len(data) == 0 || len(data) > limits.PartBytes:
		res.Code = errs.BadRequest
		return
	case u == nil:
		res.Code = errs.UploadNotFound
		return
	case number < u.parts:
		return
	case number > u.parts || u.ended:
		res.Code = errs.Conflict
		return
	}
	most := int64(limits.LargeMessageBytesMax)
	if u.topic == 0 && us.Level >= feature.Level4 {
		most = limits.TransactionRowBytesMax
	}
	if t := us.Topics.ByInc[u.topic]; t != nil && t.Settings.MessageBytesMax > 0 {
		most = min(most, t.Settings.MessageBytesMax)
	}
	if u.bytes+int64(len(data)) > most {
		res.Code = errs.MessageTooLarge
		return
	}
	us.newParts = append(us.newParts, part{u.topic, u.id, number, data, end - uint32(len(data))})
	us.staged.add(u.id, data)
	u.parts++
	u.bytes += int64(len(data))
	u.crc = crc32.Update(u.crc, proto.Castagnoli, data)
	u.ended = len(data) < limits.PartBytes
	u.deadline = us.Stamp.Cluster + limits.UploadIdleMax.Milliseconds()
	u.dirty = true
}

// applyUploadCommit makes the message visible. end is where the command ends in the entry.
func applyUploadCommit(sh *shardState, r *proto.Reader, end uint32, res *proto.Result) error {
	id := r.Uvarint()
	start, size := end-uint32(len(r.Rest)), uint32(len(r.Rest))
	var rec proto.Record
	proto.ParseRecord(r, &rec)
	l, ok := proto.ParseLarge(rec.Body)
	u := sh.Uploads.uploads[id]
	switch {
	case r.Err() != nil || !ok || rec.Flags&(proto.RecordLarge|proto.RecordFields) != proto.RecordLarge || l.Upload != id:
		res.Code = errs.BadRequest
		return nil
	case u == nil || u.topic == 0:
		res.Code = errs.UploadNotFound
		return nil
	case l.Parts != u.parts || l.Bytes != u.bytes || l.CRC != u.crc:
		res.Code = errs.Conflict
		return nil
	}
	sh.Publisher.beginPublish()
	if res.Code = sh.Publisher.addRecord(&rec, start, size); res.Code != errs.OK {
		return nil
	}
	if err := sh.Publisher.publish(sh.Topics.ByInc[u.topic], res); err != nil || res.Code != errs.OK {
		return err
	}
	sh.Uploads.endLarge(u, sh.Topics.ByInc[u.topic], sh.Publisher.heads[0].retention, res)
	return nil
}

// endLarge ends an upload after an attempt to publish it to t. The parts are kept only if res says
// that a new message was stored.
func (us *uploadState) endLarge(u *upload, t *topic.Topic, retention uint32, res *proto.Result) {
	if res.Code != errs.OK || res.Published.ID(0).Kind == proto.KindDuplicate {
		us.endUpload(u, true)
		return
	}
	us.endUpload(u, false)
	expiry := int64(order.Never)
	if retention != 0 {
		expiry = us.Stamp.Cluster + int64(retention)*1000
	}
	us.newLarge = append(us.newLarge, newLarge{t.Inc, proto.Large{Topic: u.topic, Upload: u.id}, res.Published.ID(0), expiry})
}

func applyUploadAbort(sh *shardState, r *proto.Reader, res *proto.Result) {
	id := r.Uvarint()
	u := sh.Uploads.uploads[id]
	switch {
	case r.Err() != nil:
		res.Code = errs.BadRequest
	case u == nil:
		res.Code = errs.UploadNotFound
	default:
		sh.Uploads.endUpload(u, true)
	}
}

// endUpload removes an upload. If dead is set, it also schedules the deletion of its parts.
func (us *uploadState) endUpload(u *upload, dead bool) {
	delete(us.uploads, u.id)
	us.staged.end(u.id)
	us.removedUploads = append(us.removedUploads, u.id)
	if dead {
		us.deadParts = append(us.deadParts, deadParts{u.topic, u.id, u.id + 1})
		if t := us.Topics.ByInc[u.topic]; t != nil && us.Effects != nil && us.unused(t) {
			us.Effects.Unused = append(us.Effects.Unused, proto.Watch{Key: t.Name, Version: t.Changed})
		}
	}
	us.DirtyBytes.Add(32)
}

// unused reports whether the topic was created by an upload and has no messages, groups or uploads.
// Any later use, even in this entry, changes its version.
func (us *uploadState) unused(t *topic.Topic) bool {
	if us.Level < feature.Level2 || t.CreatedByUpload != t.Changed || t.CreatedByUpload == us.Index || t.Published > 0 || len(group.Of(t).ByName) > 0 {
		return false
	}
	for _, u := range us.uploads {
		if u.topic == t.Inc {
			return false
		}
	}
	return true
}

// endUploads aborts the uploads that match a predicate.
func (us *uploadState) endUploads(which func(u *upload) bool) {
	for _, u := range us.uploads { // map order does not matter
		if which(u) {
			us.endUpload(u, true)
		}
	}
}

// purgeParts drops the parts of all messages of a topic.
func (us *uploadState) purgeParts(t *topic.Topic) {
	from := uint64(0)
	for _, id := range order.SortedKeys(us.uploads) {
		if us.uploads[id].topic == t.Inc {
			us.deadParts = append(us.deadParts, deadParts{t.Inc, from, id})
			from = id + 1
		}
	}
	us.deadParts = append(us.deadParts, deadParts{t.Inc, from, us.Incarnations + 1})
}

// putParts writes the current entry's upload parts and the index rows of its large messages.
func (us *uploadState) putParts(batch *pebble.Batch) error {
	for i := range us.newParts {
		p := &us.newParts[i]
		at, err := us.putPart(p)
		if err != nil {
			return err
		}
		addPart(us.Packs.Lifetimes(at), at)
		us.RowBuf = appendPart(us.RowBuf[:0], us.Index, at)
		us.Put(batch, us.RowBuf, store.RowPart, p.topic, p.upload, uint64(p.number))
	}
	if err := us.Packs.EndParts(); err != nil {
		return err
	}
	for _, l := range us.newLarge {
		if l.expiry != order.Never {
			us.Put(batch, nil, store.RowLargeExpiry, store.ExpiryTick(l.expiry), l.large.Topic, l.large.Upload)
		}
		us.RowBuf = l.appendRow(us.RowBuf[:0], us.Index)
		us.Put(batch, us.RowBuf, store.RowLarge, l.large.Upload)
	}
	return nil
}

// putPart links to a part in the WAL if it can, and otherwise appends it to the pack of parts.
func (us *uploadState) putPart(p *part) (at pack.Place, err error) {
	head := binary.AppendUvarint(nil, uint64(p.number))
	if p.start > 0 && us.Packs.Leaves(uint64(len(p.data))) {
		if at, ok := us.Packs.Link(us.Index, p.data, p.start, string(head), "", order.Never); ok {
			return at, nil
		}
	}
	return us.Packs.AppendPart(p.topic, p.upload, len(p.data), func(dst []byte) []byte { return append(append(dst, head...), p.data...) })
}

// appendRow appends the row that maps an upload to its message.
func (l *newLarge) appendRow(b []byte, index uint64) []byte {
	b = append(b, store.RowVersion)
	for _, v := range []uint64{index, l.topic, l.large.Topic} {
		b = binary.AppendUvarint(b, v)
	}
	return proto.AppendMessageID(b, l.id)
}

func parseLargeRow(row []byte) (l newLarge, index uint64, err error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return l, 0, store.RowError(store.RowLarge, v)
	}
	index, l.topic, l.large.Topic, l.id = r.Uvarint(), r.Uvarint(), r.Uvarint(), r.MessageID()
	return l, index, r.Err()
}

// goneLarge lists the large messages, up to Raft index applied, that have expired or were removed.
func (us *uploadState) goneLarge(applied uint64, now int64) (gone []proto.Large, err error) {
	err = us.Scan(store.RowLarge, func(key, row []byte) error {
		l, index, err := parseLargeRow(row)
		if err != nil || index > applied {
			return err
		}
		l.large.Upload, _ = store.KeyPart(key, 0)
		us.Mu.RLock()
		defer us.Mu.RUnlock()
		if t := us.Topics.ByInc[l.topic]; t != nil {
			if lives, err := us.Delays.MessageExists(t, l.id, now); err != nil || lives {
				return err
			}
		}
		gone = append(gone, l.large)
		return nil
	})
	return gone, err
}

// dropLarge removes the parts of messages that are gone, unless a group has parked them.
func (us *uploadState) dropLarge(batch *pebble.Batch, gone []proto.Large) {
	us.Mu.Lock()
	defer us.Mu.Unlock()
	for _, l := range gone {
		if us.Topics.KeptUploads[l.Upload] {
			continue
		}
		us.Packs.Loosen()
		_ = batch.DeleteRange(us.Key(store.RowPart, l.Topic, l.Upload), us.Key(store.RowPart, l.Topic, l.Upload+1), nil)
		_ = batch.Delete(us.Key(store.RowLarge, l.Upload), nil)
	}
}

// LoadPart implements Engine.LoadPart.
func (us *uploadState) LoadPart(l proto.Large, number uint32) (data []byte, err error) {
	if err := us.Err(); err != nil {
		return nil, err
	}
	us.DBMu.RLock()
	defer us.DBMu.RUnlock()
	defer us.RecoverCorruption(&err)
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
func (us *uploadState) readPart(topic, upload uint64, number uint32, disk bool) ([]byte, error) {
	lookup := func() (pack.Place, error) {
		v, closer, err := us.DB.Get(us.Key(store.RowPart, topic, upload, uint64(number)))
		if errors.Is(err, pebble.ErrNotFound) {
			return pack.Place{}, nil
		}
		if err != nil {
			return pack.Place{}, fmt.Errorf("engine: reading part %d of upload %d: %w", number, upload, err)
		}
		_, at, err := parsePart(v)
		return at, errors.Join(err, closer.Close())
	}
	at, err := lookup()
	if err != nil || at.Length == 0 {
		return nil, err
	}
	stored, err := us.ReadPack(topic, upload, at, disk, lookup)
	if stored == nil || err != nil {
		return nil, err
	}
	r := proto.NewReader(stored)
	if n := r.Uvarint(); r.Failed || n != uint64(number) {
		return nil, fmt.Errorf("engine: part %d of upload %d is part %d: %w", number, upload, n, proto.ErrMalformed)
	}
	return r.Rest, nil
}

// appendPart appends a part's row: the Raft index that added it and its location in a pack.
func appendPart(b []byte, index uint64, at pack.Place) []byte {
	b = append(b, store.RowVersion)
	b = binary.AppendUvarint(b, index)
	return at.Append(b)
}

func parsePart(row []byte) (index uint64, at pack.Place, err error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return 0, pack.Place{}, store.RowError(store.RowPart, v)
	}
	index = r.Uvarint()
	at = pack.ReadPlace(&r.Reader)
	return index, at, r.Err()
}

func (u *upload) appendRow(b []byte) []byte {
	b = append(b, store.RowVersion, proto.Flags(u.ended))
	for _, v := range []uint64{u.topic, uint64(u.intake), uint64(u.parts), uint64(u.bytes), uint64(u.crc), uint64(u.deadline)} {
		b = binary.AppendUvarint(b, v)
	}
	return b
}

func parseUpload(id uint64, row []byte) (*upload, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowUpload, v)
	}
	u := &upload{id: id, ended: r.Flags(1) != 0, topic: r.Uvarint(), intake: proto.IntakeID(r.Uvarint()), parts: uint32(r.UpTo(math.MaxUint32)),
		bytes: int64(r.UpTo(1 << 50)), crc: uint32(r.UpTo(math.MaxUint32)), deadline: int64(r.UpTo(1 << 61))}
	return u, r.Err()
}

// uploadState is the StatePart of the uploads.
type uploadState struct {
	*store.Store
	Topics *topic.Set
	Delays *delay.Set

	// uploads are the uploads in progress, by ID.
	uploads        map[uint64]*upload
	removedUploads []uint64
	deadParts      []deadParts
	// staged is the upload that holds the rows of a large transaction. It is replicated from feature level 4.
	staged stagedRows
	// newParts and newLarge are the parts and large messages that the entry being applied has added.
	newParts []part
	newLarge []newLarge
}

func (us *uploadState) Reset() {
	us.uploads, us.removedUploads, us.deadParts, us.staged = make(map[uint64]*upload), nil, nil, stagedRows{}
}

func (us *uploadState) Load(scan store.ScanFunc) error {
	return scan(store.RowUpload, func(key, row []byte) (err error) {
		id, _ := store.KeyPart(key, 0)
		us.uploads[id], err = parseUpload(id, row)
		return err
	})
}

func (us *uploadState) Save(w *store.CheckpointWriter) {
	for _, id := range us.removedUploads {
		w.Delete(store.RowUpload, id)
	}
	for _, d := range us.deadParts {
		_ = w.Batch.DeleteRange(w.Keys.Key(store.RowPart, d.topic, d.from), w.Keys.Key(store.RowPart, d.topic, d.to), nil)
	}
	us.removedUploads, us.deadParts = nil, nil
	for _, id := range order.SortedKeys(us.uploads) {
		if u := us.uploads[id]; u.dirty {
			u.dirty = false
			w.Put(u.appendRow(nil), store.RowUpload, id)
		}
	}
}

func (us *uploadState) AppendHash(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(us.uploads)))
	for _, id := range order.SortedKeys(us.uploads) {
		b = binary.AppendUvarint(b, id)
		b = codec.AppendBytes(b, us.uploads[id].appendRow(nil))
	}
	return b
}

// sweepLarge removes the parts of messages that have expired.
func (us *uploadState) sweepLarge(batch *pebble.Batch, upto int64) error {
	from, to := us.Key(store.RowLargeExpiry, uint64(us.Swept)), us.Key(store.RowLargeExpiry, uint64(upto)+1)
	it, err := us.DB.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to})
	if err != nil {
		return fmt.Errorf("engine: reading the expiry index: %w", err)
	}
	defer func() { _ = it.Close() }()
	any := false
	for it.First(); it.Valid(); it.Next() {
		topic, _ := store.KeyPart(it.Key(), 1)
		upload, ok := store.KeyPart(it.Key(), 2)
		if !ok {
			return fmt.Errorf("engine: expiry row %x: %w", it.Key(), proto.ErrMalformed)
		}
		any = true
		us.Mu.RLock()
		kept := us.Topics.KeptUploads[upload]
		us.Mu.RUnlock()
		if kept {
			us.Put(batch, nil, store.RowLargeExpiry, keptAgain(upto), topic, upload)
			continue
		}
		_ = batch.DeleteRange(us.Key(store.RowPart, topic, upload), us.Key(store.RowPart, topic, upload+1), nil)
	}
	if err := it.Error(); err != nil {
		return fmt.Errorf("engine: reading the expiry index: %w", err)
	}
	if any {
		us.Mu.Lock()
		us.Packs.Loosen()
		us.Mu.Unlock()
		_ = batch.DeleteRange(from, to, nil)
	}
	return nil
}
