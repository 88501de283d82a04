package topic

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// LoadDeliveries reads the payloads of ds. It takes the locks itself. A message that has been deleted is marked Gone and gives
// errs.MessageNotFound, after the others are loaded.
func (ts *Set) LoadDeliveries(ds []proto.Delivery) error {
	ts.Store.DBMu.RLock()
	defer ts.Store.DBMu.RUnlock()
	return ts.LoadAll(ds)
}

// LoadAll reads the payloads of ds like LoadDeliveries, for a caller that already holds DBMu.
func (ts *Set) LoadAll(ds []proto.Delivery) error {
	if err := ts.Store.Err(); err != nil {
		return err
	}
	ts.Store.Mu.RLock()
	cold, err := ts.loadRecent(ds)
	ts.Store.Mu.RUnlock()
	if !cold || err != nil {
		return err
	}
	return ts.LoadStored(ds)
}

// loadRecent loads the deliveries whose log entries are still cached, and reports whether any others remain. The caller holds Mu.
func (ts *Set) loadRecent(ds []proto.Delivery) (cold bool, err error) {
	for i := range ds {
		d := &ds[i]
		t := ts.ByInc[d.Receipt.Topic]
		if d.ID.Kind == proto.KindDelayed || t == nil || d.Receipt.Offset < t.memoryBase() {
			cold = true
			continue
		}
		b := t.inMemory(d.Receipt.Offset)
		if b == nil || b.Data == nil || d.Receipt.Offset < b.Base {
			cold = true
			continue
		}
		r := proto.NewReader(b.Data[b.Starts[d.Receipt.Offset-b.Base]:])
		if err := fill(d, &r, b.Index); err != nil {
			return false, err
		}
	}
	return cold, nil
}

// LoadLocked reads the payloads of ds for Apply or a speculation, which already holds the engine's lock.
func (ts *Set) LoadLocked(ds []proto.Delivery) error {
	if cold, err := ts.loadRecent(ds); !cold || err != nil {
		return err
	}
	return ts.LoadStored(ds)
}

// LoadStored loads the deliveries that have no body yet from the store.
func (ts *Set) LoadStored(ds []proto.Delivery) (err error) {
	defer ts.Store.RecoverCorruption(&err)
	p := payloadReader{ts: ts, headers: ts.Store.Cursor(ts.Store.Key(store.RowBlock), ts.Store.KeyEnd(store.RowBlock))}
	defer p.headers.Close(&err)
	defer p.refs.end()
	gone := false
	for i := range ds {
		d, ok := &ds[i], false
		switch {
		case d.Body != nil:
			continue
		case d.ID.Kind == proto.KindDelayed:
			ok, err = ts.loadStaged(ds[i:])
		default:
			ok, err = p.load(d)
		}
		if !ok && (err == nil || errors.Is(err, integrity.ErrUnavailable)) { // a dead letter may have a copy
			if found, readErr := ts.LoadCopy(d.Receipt.Topic, d.Receipt.Offset, d, true); found || readErr != nil {
				ok, err = found, readErr
			}
		}
		if err != nil {
			return err
		}
		d.Gone, gone = !ok, gone || !ok
	}
	if gone {
		return errs.New(errs.MessageNotFound, "a message expired while it was being delivered")
	}
	return nil
}

// payloadReader reads messages from stored blocks. It keeps its position in the last payload, because deliveries are mostly consecutive.
type payloadReader struct {
	ts      *Set
	headers store.Cursor
	key     []byte
	block   *block.Block // the block whose payload is being read, or nil
	rest    proto.Reader // the payload's records from offset next up to offset end
	refs    payloadRefs

	next, end uint64
}

// seek starts reading the payload that holds the message of d, and reports whether there is one.
func (p *payloadReader) seek(d *proto.Delivery) (bool, error) {
	topic, off := d.Receipt.Topic, d.Receipt.Offset
	p.block, p.key = nil, p.ts.Store.Layout.Append(p.key[:0], store.RowBlock, topic, off+1)
	if !p.headers.SeekLT(p.key) {
		return false, p.headers.Err()
	}
	b, err := HeaderAt(&p.headers)
	if err != nil || b.Topic != topic || off >= b.End() || b.Refs != nil {
		return false, err
	}
	payload, err := p.ts.Payload(topic, b.Base, b.At, proto.SourceOf(d).Disk)
	if err != nil || payload == nil {
		return false, err
	}
	p.refs.begin(payload)
	p.rest = proto.NewReader(payload)
	if p.rest.Byte() != store.RowVersion {
		return false, fmt.Errorf("engine: payload of topic %d at offset %d: %w", topic, b.Base, proto.ErrMalformed)
	}
	p.block, p.next, p.end = b, b.Base, b.Base+p.rest.Uvarint()
	return off < p.end, nil
}

// load fills d from its block's payload, and reports whether the message is still there.
func (p *payloadReader) load(d *proto.Delivery) (bool, error) {
	off := d.Receipt.Offset
	if p.block == nil || p.block.Topic != d.Receipt.Topic || off < p.next || off >= p.end {
		if ok, err := p.seek(d); !ok {
			return false, err
		}
	}
	for ; p.next < off; p.next++ {
		p.rest.Bytes()
	}
	r := p.rest
	if len(r.Rest) > 0 && r.Rest[0] == 0 { // an empty record: compaction of the payload file dropped this message
		return false, nil
	}
	err := fill(d, &r, p.block.Index)
	p.refs.add(d, len(p.rest.Rest)-len(r.Rest))
	return true, err
}

// fill puts the next record of r into d. index is the log entry that carried the record.
func fill(d *proto.Delivery, r *proto.Reader, index uint64) error {
	var rec proto.Record
	proto.ParseRecord(r, &rec)
	if r.Failed {
		return fmt.Errorf("engine: record at offset %d of topic %d, from entry %d: %w", d.Receipt.Offset, d.Receipt.Topic, index, proto.ErrMalformed)
	}
	proto.FillDelivery(d, &rec)
	proto.SourceOf(d).Index = index
	if d.Body == nil {
		d.Body = []byte{}
	}
	return nil
}

// detach copies the contents of d out of the buffer that they point into.
func detach(d *proto.Delivery) {
	d.Body = append(make([]byte, 0, len(d.Body)), d.Body...)
	proto.SourceOf(d).Fields = proto.CloneFields(proto.SourceOf(d).Fields)
}

// pinnedPerByteMax is the most payload memory that loaded deliveries may keep alive per byte that they use.
const pinnedPerByteMax = 8

// payloadRefs are the deliveries that point into one block's payload.
type payloadRefs struct {
	list []*proto.Delivery
	// pinned is the payload's size, and used the total size of the deliveries' records.
	pinned, used int
}

// begin finishes the previous payload and starts tracking a new one.
func (b *payloadRefs) begin(payload []byte) {
	b.end()
	b.list, b.pinned, b.used = b.list[:0], cap(payload), 0
}

func (b *payloadRefs) add(d *proto.Delivery, recordBytes int) {
	b.list = append(b.list, d)
	b.used += recordBytes
}

// end copies the deliveries' bodies if they are a small part of the payload, so that the payload can be garbage collected.
func (b *payloadRefs) end() {
	if b.used*pinnedPerByteMax >= b.pinned {
		return
	}
	for _, d := range b.list {
		detach(d)
	}
}

// PayloadHead appends a payload's header: the version and the number of records.
func PayloadHead(dst []byte, count uint32) []byte {
	return binary.AppendUvarint(append(dst, store.RowVersion), uint64(count))
}

// Payload returns a block's payload, or nil if it has been deleted. at is its last known location. With disk set, all caches are bypassed.
func (ts *Set) Payload(topic, base uint64, at pack.Location, disk bool) ([]byte, error) {
	if disk {
		return ts.readPayload(topic, base, at, true)
	}
	return ts.Payloads.load(topic, base, func() ([]byte, error) { return ts.readPayload(topic, base, at, false) })
}

// readPayload reads a block's payload from its file, bypassing the payload cache.
func (ts *Set) readPayload(topic, base uint64, at pack.Location, disk bool) ([]byte, error) {
	if at.Length == 0 {
		return nil, nil
	}
	return ts.Store.ReadPack(integrity.PayloadID{Topic: topic, Base: base}, at, disk, func() (pack.Location, error) {
		b, err := ts.storedHeader(topic, base)
		if b == nil {
			return pack.Location{}, err
		}
		return b.At, nil
	})
}

// CheckPayload returns an error unless a block's payload, if it has one, can be read from its file or from another node.
func (ts *Set) CheckPayload(topic, base uint64) (err error) {
	defer ts.Store.RecoverCorruption(&err)
	b, err := ts.storedHeader(topic, base)
	if b != nil {
		_, err = ts.readPayload(topic, base, b.At, false)
	}
	return err
}

// loadStaged loads the first of ds, a delayed message, from its store.RowStaged row. It also loads those that follow it in that row.
func (ts *Set) loadStaged(ds []proto.Delivery) (ok bool, err error) {
	defer ts.Store.RecoverCorruption(&err)
	topic, index := ds[0].Receipt.Topic, ds[0].ID.Index
	proto.SourceOf(&ds[0]).Index = index
	read := func(row []byte) error {
		r, rest := store.ReadRow(store.RowStaged, row), ds
		for range r.Count(proto.RecordBytesMin + 1) {
			d := &rest[0]
			if r.Uvarint() != uint64(d.ID.Pos) {
				r.Bytes()
				continue
			}
			record := r.Reader
			if err := fill(d, &record, index); err != nil {
				return err
			}
			detach(d)
			r.Bytes()
			rest = rest[1:]
			if len(rest) == 0 || rest[0].ID.Kind != proto.KindDelayed || rest[0].ID.Index != index || rest[0].Receipt.Topic != topic {
				break
			}
		}
		if len(rest) == len(ds) {
			return cmp.Or(r.Err(), proto.ErrMalformed)
		}
		return nil
	}
	err = ts.Store.Reads.PassRow(func() (err error) {
		ok, err = ts.Store.Get(ts.Store.Key(store.RowStaged, topic, index), read)
		return err
	})
	return ok, err
}

// LoadEntries loads the entries' fields, and marks entries that were removed meanwhile as Deleted. DBMu must be held.
func (ts *Set) LoadEntries(list []*proto.StreamEntry) error {
	ds, todo := proto.EntryDeliveries(list)
	if len(ds) == 0 {
		return nil
	}
	return proto.LoadedEntries(ds, todo, ts.LoadAll(ds))
}

// LoadEntriesLocked loads the fields of stream entries for Apply or a speculation, which already holds the engine's lock.
func (ts *Set) LoadEntriesLocked(list []*proto.StreamEntry) error {
	ds, todo := proto.EntryDeliveries(list)
	return proto.LoadedEntries(ds, todo, ts.LoadLocked(ds))
}

// LoadResult reads the payloads of a result's deliveries and stream entries. It takes the locks itself.
func (ts *Set) LoadResult(r *proto.Result) error {
	ts.Store.DBMu.RLock()
	defer ts.Store.DBMu.RUnlock()
	if len(r.Deliveries) > 0 {
		if err := ts.LoadAll(r.Deliveries); err != nil {
			return err
		}
	}
	if r.Stream == nil {
		return nil
	}
	if err := ts.LoadEntries(proto.ResultEntries(r.Stream)); err != nil {
		return err
	}
	proto.DropGone(r.Stream)
	return nil
}
