package engine

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/pack"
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
	intake   IntakeID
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
	large  Large
	id     MessageID
	expiry int64 // when its parts may be deleted
}

func (e *Engine) applyUploadOpen(r *reader, res *Result) error {
	name, key, deployment := r.Bytes(), r.Bytes(), r.Bytes()
	if r.Err() != nil || len(key) > limits.IdempotencyKeyBytesMax || len(deployment) > limits.NameBytesMax {
		res.Code = errs.BadRequest
		return nil
	}
	var node NodeID
	if in := e.intakes[e.intake]; in != nil {
		node = in.node
	}
	count := 0
	for _, u := range e.uploads {
		if in := e.intakes[u.intake]; in == nil && node == "" || in != nil && in.node == node {
			count++
		}
	}
	if count >= limits.UploadsPerNodeMax {
		res.Code, res.RetryAfter = errs.TooManyUploads, time.Second
		return nil
	}
	t := &topic{} // the upload of a large XADD has no topic
	if len(name) > 0 {
		var code errs.Code
		old := e.topics[string(name)]
		if t, code = e.topicNamed(name); code != errs.OK {
			res.Code = code
			return nil
		}
		switch {
		case old == nil:
			t.made = e.index
		case e.level >= levelTwo && t.published == 0:
			// Change the topic's version, so that a pending deletion of it as unused fails.
			unused := t.made == t.changed
			e.changedKey(t, nil)
			if unused {
				t.made = e.index
			}
		}
	} else if len(key)+len(deployment) > 0 {
		res.Code = errs.BadRequest
		return nil
	}
	now := e.stamp.Cluster
	if len(key) > 0 {
		original, held, err := e.findKey(e.hashKey(t, deployment, key), now)
		if err != nil {
			return err
		}
		if held {
			res.Published = Published{Shard: e.o.Shard, Index: e.index, Pos: e.pos, Count: 1, Kinds: []MessageKind{KindDuplicate}, Originals: []MessageID{original}}
			e.pos++
			return nil
		}
	}
	e.incarnations++
	u := &upload{id: e.incarnations, topic: t.inc, intake: e.intake, deadline: now + limits.UploadIdleMax.Milliseconds(), dirty: true}
	e.uploads[u.id] = u
	res.Upload = u.id
	e.dirtRough.Add(64)
	return nil
}

func (e *Engine) applyUploadPart(r *reader, end uint32, res *Result) {
	id, number, data := r.Uvarint(), uint32(r.UpTo(math.MaxUint32)), r.Bytes()
	u := e.uploads[id]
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
	if u.topic == 0 && e.level >= feature.Level4 {
		most = limits.TransactionRowBytesMax
	}
	if t := e.byInc[u.topic]; t != nil && t.settings.MessageBytesMax > 0 {
		most = min(most, t.settings.MessageBytesMax)
	}
	if u.bytes+int64(len(data)) > most {
		res.Code = errs.MessageTooLarge
		return
	}
	e.newParts = append(e.newParts, part{u.topic, u.id, number, data, end - uint32(len(data))})
	e.staged.add(u.id, data)
	u.parts++
	u.bytes += int64(len(data))
	u.crc = crc32.Update(u.crc, castagnoli, data)
	u.ended = len(data) < limits.PartBytes
	u.deadline = e.stamp.Cluster + limits.UploadIdleMax.Milliseconds()
	u.dirty = true
}

// applyUploadCommit makes the message visible. end is where the command ends in the entry.
func (e *Engine) applyUploadCommit(r *reader, end uint32, res *Result) error {
	id := r.Uvarint()
	start, size := end-uint32(len(r.Rest)), uint32(len(r.Rest))
	var rec record
	parseRecord(r, &rec)
	l, ok := parseLarge(rec.body)
	u := e.uploads[id]
	switch {
	case r.Err() != nil || !ok || rec.flags&(recordLarge|recordFields) != recordLarge || l.Upload != id:
		res.Code = errs.BadRequest
		return nil
	case u == nil || u.topic == 0:
		res.Code = errs.UploadNotFound
		return nil
	case l.Parts != u.parts || l.Bytes != u.bytes || l.CRC != u.crc:
		res.Code = errs.Conflict
		return nil
	}
	e.beginPublish()
	if res.Code = e.noteRecord(&rec, start, size); res.Code != errs.OK {
		return nil
	}
	if err := e.publish(e.byInc[u.topic], res); err != nil || res.Code != errs.OK {
		return err
	}
	e.endLarge(u, e.byInc[u.topic], res)
	return nil
}

// endLarge ends an upload after an attempt to publish it to t. The parts are kept only if res says
// that a new message was stored.
func (e *Engine) endLarge(u *upload, t *topic, res *Result) {
	if res.Code != errs.OK || res.Published.ID(0).Kind == KindDuplicate {
		e.endUpload(u, true)
		return
	}
	e.endUpload(u, false)
	expiry := int64(never)
	if retention := e.heads[0].retention; retention != 0 {
		expiry = e.stamp.Cluster + int64(retention)*1000
	}
	e.newLarge = append(e.newLarge, newLarge{t.inc, Large{Topic: u.topic, Upload: u.id}, res.Published.ID(0), expiry})
}

func (e *Engine) applyUploadAbort(r *reader, res *Result) {
	id := r.Uvarint()
	u := e.uploads[id]
	switch {
	case r.Err() != nil:
		res.Code = errs.BadRequest
	case u == nil:
		res.Code = errs.UploadNotFound
	default:
		e.endUpload(u, true)
	}
}

// endUpload removes an upload. If dead is set, it also schedules the deletion of its parts.
func (e *Engine) endUpload(u *upload, dead bool) {
	delete(e.uploads, u.id)
	e.staged.end(u.id)
	e.removedUploads = append(e.removedUploads, u.id)
	if dead {
		e.deadParts = append(e.deadParts, deadParts{u.topic, u.id, u.id + 1})
		if t := e.byInc[u.topic]; t != nil && e.fx != nil && e.unused(t) {
			e.fx.Unused = append(e.fx.Unused, Watch{t.name, t.changed})
		}
	}
	e.dirtRough.Add(32)
}

// unused reports whether the topic was created by an upload and has no messages, groups or uploads.
// Any later use, even in this entry, changes its version.
func (e *Engine) unused(t *topic) bool {
	if e.level < levelTwo || t.made != t.changed || t.made == e.index || t.published > 0 || len(t.groups) > 0 {
		return false
	}
	for _, u := range e.uploads {
		if u.topic == t.inc {
			return false
		}
	}
	return true
}

// endUploads aborts the uploads that match a predicate.
func (e *Engine) endUploads(which func(u *upload) bool) {
	for _, u := range e.uploads { // map order does not matter
		if which(u) {
			e.endUpload(u, true)
		}
	}
}

// purgeParts drops the parts of all messages of a topic.
func (e *Engine) purgeParts(t *topic) {
	from := uint64(0)
	for _, id := range sortedKeys(e.uploads) {
		if e.uploads[id].topic == t.inc {
			e.deadParts = append(e.deadParts, deadParts{t.inc, from, id})
			from = id + 1
		}
	}
	e.deadParts = append(e.deadParts, deadParts{t.inc, from, e.incarnations + 1})
}

// putParts writes the current entry's upload parts and the index rows of its large messages.
func (e *Engine) putParts(batch *pebble.Batch) error {
	for i := range e.newParts {
		p := &e.newParts[i]
		at, err := e.putPart(p)
		if err != nil {
			return err
		}
		addPart(e.packs.Lifetimes(at), at)
		e.rowBuf = appendPart(e.rowBuf[:0], e.index, at)
		e.put(batch, e.rowBuf, rowPart, p.topic, p.upload, uint64(p.number))
	}
	if err := e.packs.EndParts(); err != nil {
		return err
	}
	for _, l := range e.newLarge {
		if l.expiry != never {
			e.put(batch, nil, rowLargeExpiry, expiryTick(l.expiry), l.large.Topic, l.large.Upload)
		}
		e.rowBuf = l.appendRow(e.rowBuf[:0], e.index)
		e.put(batch, e.rowBuf, rowLarge, l.large.Upload)
	}
	return nil
}

// putPart links to a part in the WAL if it can, and otherwise appends it to the pack of parts.
func (e *Engine) putPart(p *part) (at pack.Place, err error) {
	head := binary.AppendUvarint(nil, uint64(p.number))
	if p.start > 0 && e.packs.Leaves(uint64(len(p.data))) {
		if at, ok := e.packs.Link(e.index, p.data, p.start, string(head), "", never); ok {
			return at, nil
		}
	}
	return e.packs.AppendPart(p.topic, p.upload, len(p.data), func(dst []byte) []byte { return append(append(dst, head...), p.data...) })
}

// appendRow appends the row that maps an upload to its message.
func (l *newLarge) appendRow(b []byte, index uint64) []byte {
	b = append(b, rowVersion)
	for _, v := range []uint64{index, l.topic, l.large.Topic} {
		b = binary.AppendUvarint(b, v)
	}
	return l.id.append(b)
}

func parseLargeRow(row []byte) (l newLarge, index uint64, err error) {
	r := newReader(row)
	if v := r.Byte(); v != rowVersion {
		return l, 0, rowError(rowLarge, v)
	}
	index, l.topic, l.large.Topic, l.id = r.Uvarint(), r.Uvarint(), r.Uvarint(), r.messageID()
	return l, index, r.Err()
}

// goneLarge lists the large messages, up to Raft index applied, that have expired or were removed.
func (e *Engine) goneLarge(applied uint64, now int64) (gone []Large, err error) {
	err = e.scan(rowLarge, func(key, row []byte) error {
		l, index, err := parseLargeRow(row)
		if err != nil || index > applied {
			return err
		}
		l.large.Upload, _ = keyPart(key, 0)
		e.mu.RLock()
		defer e.mu.RUnlock()
		if t := e.byInc[l.topic]; t != nil {
			if lives, err := e.lives(t, l.id, now); err != nil || lives {
				return err
			}
		}
		gone = append(gone, l.large)
		return nil
	})
	return gone, err
}

// dropLarge removes the parts of messages that are gone, unless a group has parked them.
func (e *Engine) dropLarge(batch *pebble.Batch, gone []Large) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, l := range gone {
		if e.keptUploads[l.Upload] {
			continue
		}
		e.packs.Loosen()
		_ = batch.DeleteRange(e.keys.key(rowPart, l.Topic, l.Upload), e.keys.key(rowPart, l.Topic, l.Upload+1), nil)
		_ = batch.Delete(e.keys.key(rowLarge, l.Upload), nil)
	}
}

// LoadPart returns one part of a large message's body; number is from 0 to Parts-1, and all parts but the last have
// limits.PartBytes. A message that expired meanwhile is errs.MessageNotFound. It may be called from any goroutine, on
// any node that has applied the message's entry.
func (e *Engine) LoadPart(l Large, number uint32) (data []byte, err error) {
	if err := e.Err(); err != nil {
		return nil, err
	}
	e.dbMu.RLock()
	defer e.dbMu.RUnlock()
	defer e.damaged(&err)
	if number >= l.Parts {
		return nil, errs.New(errs.BadRequest, "part %d of %d", number, l.Parts)
	}
	data, err = e.readPart(l.Topic, l.Upload, number, false)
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
		return nil, fmt.Errorf("engine: part %d of upload %d has %d bytes instead of %d: %w", number, l.Upload, len(data), want, errMalformed)
	}
	return data, nil
}

// readPart reads a stored part, or returns nil if there is none. With disk it bypasses the caches.
func (e *Engine) readPart(topic, upload uint64, number uint32, disk bool) ([]byte, error) {
	lookup := func() (pack.Place, error) {
		v, closer, err := e.db.Get(e.keys.key(rowPart, topic, upload, uint64(number)))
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
	stored, err := e.readPack(topic, upload, at, disk, lookup)
	if stored == nil || err != nil {
		return nil, err
	}
	r := newReader(stored)
	if n := r.Uvarint(); r.Failed || n != uint64(number) {
		return nil, fmt.Errorf("engine: part %d of upload %d is part %d: %w", number, upload, n, errMalformed)
	}
	return r.Rest, nil
}

// appendPart appends a part's row: the Raft index that added it and its location in a pack.
func appendPart(b []byte, index uint64, at pack.Place) []byte {
	b = append(b, rowVersion)
	b = binary.AppendUvarint(b, index)
	return at.Append(b)
}

func parsePart(row []byte) (index uint64, at pack.Place, err error) {
	r := newReader(row)
	if v := r.Byte(); v != rowVersion {
		return 0, pack.Place{}, rowError(rowPart, v)
	}
	index = r.Uvarint()
	at = pack.ReadPlace(&r.Reader)
	return index, at, r.Err()
}

func (u *upload) appendRow(b []byte) []byte {
	b = append(b, rowVersion, flags(u.ended))
	for _, v := range []uint64{u.topic, uint64(u.intake), uint64(u.parts), uint64(u.bytes), uint64(u.crc), uint64(u.deadline)} {
		b = binary.AppendUvarint(b, v)
	}
	return b
}

func parseUpload(id uint64, row []byte) (*upload, error) {
	r := newReader(row)
	if v := r.Byte(); v != rowVersion {
		return nil, rowError(rowUpload, v)
	}
	u := &upload{id: id, ended: r.Flags(1) != 0, topic: r.Uvarint(), intake: IntakeID(r.Uvarint()), parts: uint32(r.UpTo(math.MaxUint32)),
		bytes: int64(r.UpTo(1 << 50)), crc: uint32(r.UpTo(math.MaxUint32)), deadline: int64(r.UpTo(1 << 61))}
	return u, r.Err()
}

// uploadState is the statePart of the uploads.
type uploadState struct {
	// uploads are the uploads in progress, by ID.
	uploads        map[uint64]*upload
	removedUploads []uint64
	deadParts      []deadParts
}

func (s *uploadState) reset() { *s = uploadState{uploads: make(map[uint64]*upload)} }

func (s *uploadState) load(scan scanFunc) error {
	return scan(rowUpload, func(key, row []byte) (err error) {
		id, _ := keyPart(key, 0)
		s.uploads[id], err = parseUpload(id, row)
		return err
	})
}

func (s *uploadState) save(w *checkpointWriter) {
	for _, id := range s.removedUploads {
		w.delete(rowUpload, id)
	}
	for _, d := range s.deadParts {
		_ = w.batch.DeleteRange(w.keys.key(rowPart, d.topic, d.from), w.keys.key(rowPart, d.topic, d.to), nil)
	}
	s.removedUploads, s.deadParts = nil, nil
	for _, id := range sortedKeys(s.uploads) {
		if u := s.uploads[id]; u.dirty {
			u.dirty = false
			w.put(u.appendRow(nil), rowUpload, id)
		}
	}
}

func (s *uploadState) appendHash(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(s.uploads)))
	for _, id := range sortedKeys(s.uploads) {
		b = binary.AppendUvarint(b, id)
		b = codec.AppendBytes(b, s.uploads[id].appendRow(nil))
	}
	return b
}

// sweepLarge removes the parts of messages that have expired.
func (e *Engine) sweepLarge(batch *pebble.Batch, upto int64) error {
	from, to := e.keys.key(rowLargeExpiry, uint64(e.swept)), e.keys.key(rowLargeExpiry, uint64(upto)+1)
	it, err := e.db.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to})
	if err != nil {
		return fmt.Errorf("engine: reading the expiry index: %w", err)
	}
	defer func() { _ = it.Close() }()
	any := false
	for it.First(); it.Valid(); it.Next() {
		topic, _ := keyPart(it.Key(), 1)
		upload, ok := keyPart(it.Key(), 2)
		if !ok {
			return fmt.Errorf("engine: expiry row %x: %w", it.Key(), errMalformed)
		}
		any = true
		e.mu.RLock()
		kept := e.keptUploads[upload]
		e.mu.RUnlock()
		if kept {
			e.put(batch, nil, rowLargeExpiry, keptAgain(upto), topic, upload)
			continue
		}
		_ = batch.DeleteRange(e.keys.key(rowPart, topic, upload), e.keys.key(rowPart, topic, upload+1), nil)
	}
	if err := it.Error(); err != nil {
		return fmt.Errorf("engine: reading the expiry index: %w", err)
	}
	if any {
		e.mu.Lock()
		e.packs.Loosen()
		e.mu.Unlock()
		_ = batch.DeleteRange(from, to, nil)
	}
	return nil
}
