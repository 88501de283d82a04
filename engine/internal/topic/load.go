package topic

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/pack"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/integrity"
)

// LoadDeliveries reads the payloads of ds. It takes the locks itself. A message that has been deleted is marked Gone and gives
// errs.MessageNotFound, after the others are loaded.
func (ts *Set) LoadDeliveries(ds []proto.Delivery) error {
	ts.DBMu.RLock()
	defer ts.DBMu.RUnlock()
	return ts.LoadAll(ds)
}

// LoadAll reads the payloads of ds like LoadDeliveries, for a caller that already holds DBMu.
func (ts *Set) LoadAll(ds []proto.Delivery) error {
	if err := ts.Err(); err != nil {
		return err
	}
	ts.Mu.RLock()
	cold, err := ts.LoadRecent(ds)
	ts.Mu.RUnlock()
	if !cold || err != nil {
		return err
	}
	return ts.LoadStored(ds)
}

// LoadRecent loads the deliveries whose log entries are still cached, and reports whether any others remain. The caller holds Mu.
func (ts *Set) LoadRecent(ds []proto.Delivery) (cold bool, err error) {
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
		var rec proto.Record
		r := proto.NewReader(b.Data[b.Starts[d.Receipt.Offset-b.Base]:])
		proto.ParseRecord(&r, &rec)
		if r.Failed {
			return false, fmt.Errorf("engine: record at offset %d of topic %q: %w", d.Receipt.Offset, t.Name, proto.ErrMalformed)
		}
		proto.FillDelivery(d, &rec)
		proto.SourceOf(d).Index = b.Index
		if d.Body == nil {
			d.Body = []byte{}
		}
	}
	return cold, nil
}

// LoadStored loads the deliveries that have no body yet from the store.
func (ts *Set) LoadStored(ds []proto.Delivery) (err error) {
	defer ts.RecoverCorruption(&err)
	it, err := ts.DB.NewIter(&pebble.IterOptions{LowerBound: ts.Key(store.RowBlock), UpperBound: ts.KeyEnd(store.RowBlock)})
	if err != nil {
		return fmt.Errorf("engine: reading messages: %w", err)
	}
	defer func() { _ = it.Close() }()
	gone := false
	var (
		topic, base, count uint64 // the block being read: its topic, base offset and number of records
		rest               proto.Reader
		at                 uint64 // position in the block of the next record in rest
		index              uint64 // log index of the block
		valid              bool
		key                []byte
		borrowed           payloadRefs
	)
	defer borrowed.end()
	for i := range ds {
		d := &ds[i]
		if d.Body != nil {
			continue
		}
		if d.ID.Kind == proto.KindDelayed {
			proto.SourceOf(d).Index = d.ID.Index
			ok, err := ts.loadStaged(d)
			if err == nil && !ok {
				ok, err = ts.LoadKept(d.Receipt.Topic, d.Receipt.Offset, d, true)
			}
			if err != nil {
				return err
			}
			d.Gone = !ok
			gone = gone || !ok
			continue
		}
		off := d.Receipt.Offset
		if !valid || topic != d.Receipt.Topic || off < base+at || off >= base+count {
			key = ts.Layout.Append(key[:0], store.RowBlock, d.Receipt.Topic, off+1)
			valid = it.SeekLT(key)
			if !valid {
				if err := it.Error(); err != nil {
					return fmt.Errorf("engine: reading messages: %w", err)
				}
				ok, err := ts.LoadKept(d.Receipt.Topic, off, d, true)
				if err != nil {
					return err
				}
				d.Gone = !ok
				gone = gone || !ok
				continue
			}
			topic, _ = store.KeyPart(it.Key(), 0)
			base, _ = store.KeyPart(it.Key(), 1)
			v, err := it.ValueAndErr()
			if err != nil {
				return fmt.Errorf("engine: reading the block at offset %d: %w", base, err)
			}
			b, err := block.Parse(topic, base, v)
			if err != nil {
				return fmt.Errorf("engine: block header of topic %d at offset %d: %w", topic, base, err)
			}
			v = nil
			if topic == d.Receipt.Topic && off < b.End() && b.Refs == nil {
				if v, err = ts.Payload(topic, base, b.At, proto.SourceOf(d).Disk); err != nil {
					return err
				}
			}
			borrowed.begin(v)
			rest, at, index = proto.NewReader(v), 0, b.Index
			if v == nil { // the payload is gone; a dead letter may have a copy
				ok, err := ts.LoadKept(d.Receipt.Topic, off, d, true)
				if err != nil {
					return err
				}
				valid, d.Gone = false, !ok
				gone = gone || !ok
				continue
			}
			if ver := rest.Byte(); ver != store.RowVersion {
				return fmt.Errorf("engine: payload of topic %d at offset %d: %w", topic, base, proto.ErrMalformed)
			}
			count = rest.Uvarint()
			if topic != d.Receipt.Topic || off-base >= count {
				ok, err := ts.LoadKept(d.Receipt.Topic, off, d, true)
				if err != nil {
					return err
				}
				valid, d.Gone = false, !ok
				gone = gone || !ok
				continue
			}
		}
		for ; at < off-base; at++ {
			rest.Bytes()
		}
		if len(rest.Rest) > 0 && rest.Rest[0] == 0 { // an empty record: compaction of the payload file dropped this message
			ok, err := ts.LoadKept(d.Receipt.Topic, off, d, true)
			if err != nil {
				return err
			}
			d.Gone = !ok
			gone = gone || !ok
			continue
		}
		var rec proto.Record
		r := rest
		proto.ParseRecord(&r, &rec)
		if r.Failed {
			return fmt.Errorf("engine: record %d of the block at offset %d: %w", off-base, base, proto.ErrMalformed)
		}
		proto.FillDelivery(d, &rec)
		proto.SourceOf(d).Index = index
		if d.Body == nil {
			d.Body = []byte{}
		}
		borrowed.add(d, len(rest.Rest)-len(r.Rest))
	}
	if gone {
		return errs.New(errs.MessageNotFound, "a message expired while it was being delivered")
	}
	return nil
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
		d.Body = append(make([]byte, 0, len(d.Body)), d.Body...)
		proto.SourceOf(d).Fields = proto.CloneFields(proto.SourceOf(d).Fields)
	}
}

// PayloadHead appends a payload's header: the version and the number of records.
func PayloadHead(dst []byte, count uint32) []byte {
	return binary.AppendUvarint(append(dst, store.RowVersion), uint64(count))
}

// Payload returns a block's payload, or nil if it has been deleted. at is its last known location. With disk set, all caches are bypassed.
func (ts *Set) Payload(topic, base uint64, at pack.Place, disk bool) ([]byte, error) {
	if disk {
		return ts.readPayload(topic, base, at, true)
	}
	return ts.Payloads.load(topic, base, func() ([]byte, error) { return ts.readPayload(topic, base, at, false) })
}

// readPayload reads a block's payload from its file, bypassing the payload cache.
func (ts *Set) readPayload(topic, base uint64, at pack.Place, disk bool) ([]byte, error) {
	if at.Length == 0 {
		return nil, nil
	}
	return ts.ReadPack(integrity.PayloadID{Topic: topic, Base: base}, at, disk, func() (pack.Place, error) {
		v, closer, err := ts.DB.Get(ts.Key(store.RowBlock, topic, base))
		if errors.Is(err, pebble.ErrNotFound) {
			return pack.Place{}, nil
		}
		if err != nil {
			return pack.Place{}, fmt.Errorf("engine: reading a block header: %w", err)
		}
		h, err := block.Parse(topic, base, v)
		if err = errors.Join(err, closer.Close()); err != nil {
			return pack.Place{}, err
		}
		return h.At, nil
	})
}

// loadStaged loads a delayed message's payload into d from its store.RowStaged row.
func (ts *Set) loadStaged(d *proto.Delivery) (ok bool, err error) {
	defer ts.RecoverCorruption(&err)
	v, closer, err := ts.DB.Get(ts.Key(store.RowStaged, d.Receipt.Topic, d.ID.Index))
	if errors.Is(err, pebble.ErrNotFound) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("engine: reading staged messages of entry %d: %w", d.ID.Index, err)
	}
	defer func() { _ = closer.Close() }()
	r := proto.NewReader(v)
	if ver := r.Byte(); ver != store.RowVersion {
		return false, store.RowError(store.RowStaged, ver)
	}
	for range r.Count(proto.RecordBytesMin + 1) {
		pos := r.Uvarint()
		if pos != uint64(d.ID.Pos) {
			r.Bytes()
			continue
		}
		var rec proto.Record
		proto.ParseRecord(&r, &rec)
		if r.Failed {
			break
		}
		proto.FillDelivery(d, &rec)
		d.Body = append(make([]byte, 0, len(d.Body)), d.Body...)
		proto.SourceOf(d).Fields = proto.CloneFields(proto.SourceOf(d).Fields)
		return true, nil
	}
	return false, fmt.Errorf("engine: staged message %d of entry %d: %w", d.ID.Pos, d.ID.Index, proto.ErrMalformed)
}

// LoadEntries loads the entries' fields, and marks entries that were removed meanwhile as Deleted. DBMu must be held.
func (ts *Set) LoadEntries(list []*proto.StreamEntry) error {
	ds, todo := proto.EntryDeliveries(list)
	if len(ds) == 0 {
		return nil
	}
	err := ts.LoadAll(ds)
	return proto.LoadedEntries(ds, todo, err)
}

// LoadEntriesLocked loads the fields of stream entries for Apply or a speculation, which already holds the engine's lock.
func (ts *Set) LoadEntriesLocked(list []*proto.StreamEntry) error {
	ds, todo := proto.EntryDeliveries(list)
	if len(ds) == 0 {
		return nil
	}
	cold, err := ts.LoadRecent(ds)
	if err == nil && cold {
		err = ts.LoadStored(ds)
	}
	return proto.LoadedEntries(ds, todo, err)
}

// LoadResult reads the payloads of a result's deliveries and stream entries. It takes the locks itself.
func (ts *Set) LoadResult(r *proto.Result) error {
	ts.DBMu.RLock()
	defer ts.DBMu.RUnlock()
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
