package engine

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/internal/codec"
)

// Parked messages may outlive their block. Every checkpoint copies what has been parked for longer than the message
// lives into a row of its own, so that the block can go when its time comes: with that checkpoint at the earliest,
// since a message is parked before it expires. The copies are physical: an entry of the set reads its message from
// the block while that is there, and from the copy afterwards, with the same result.

// keptCopies tracks the copies of a topic's messages.
type keptCopies struct {
	// keptRows are the copies of parked messages that are stored, by offset. keptIDs leads to them from the messages' IDs.
	keptRows map[uint64]keptRow
	keptIDs  map[MessageID]uint64
	// keptNew are the offsets that may lack a copy, keptOver those whose copy may be needed no more, since the last checkpoint looked. No copy
	// is of a message below keptLowest.
	keptNew, keptOver []uint64
	keptLowest        uint64
}

// keptRow is what is known of a copy: the message's ID, and the upload of a large one.
type keptRow struct {
	id     MessageID
	upload uint64
}

// noteKept notes that there is a copy of a message.
func (e *Engine) noteKept(t *topic, off uint64, d *Delivery) {
	if t.keptRows == nil {
		t.keptRows, t.keptIDs = make(map[uint64]keptRow), make(map[MessageID]uint64)
	}
	row := keptRow{id: d.ID}
	if d.Large != nil {
		row.upload = d.Large.Upload
		e.keptUploads[row.upload] = true
	}
	if len(t.keptRows) == 0 || off < t.keptLowest {
		t.keptLowest = off
	}
	t.keptRows[off], t.keptIDs[d.ID] = row, off
}

// keptItem is a message to be copied.
type keptItem struct {
	topic *topic
	off   uint64
	dep   uint64
	d     Delivery
}

// keep notes that an entry of the set outlives its message.
func (g *group) keep(off uint64) {
	if g.kept == nil {
		g.kept = make(map[uint64]bool)
	}
	g.kept[off] = true
	g.topic.keptNew = append(g.topic.keptNew, off)
}

// offsetOf returns the place of a message by its ID, also if it has expired and a group has parked it for longer: until a checkpoint has
// made the copy, the rows that lead from the ID are there.
func (e *Engine) offsetOf(t *topic, id MessageID) (uint64, bool, error) {
	b, i, err := e.byID(t, id)
	if b != nil {
		return b.base + uint64(i), true, nil
	}
	off, ok := t.keptIDs[id]
	return off, ok, err
}

// expiredRouted returns the message of a routed lease by its ID, if that has expired: its group had parked it for longer,
// and redriven it. A nil block means there is none.
func (e *Engine) expiredRouted(g *group, id MessageID, now int64) (*block, uint32, error) {
	if g == nil || len(g.kept) == 0 {
		return nil, 0, nil
	}
	off, ok, err := e.offsetOf(g.topic, id)
	if err != nil || !ok {
		return nil, 0, err
	}
	if l := g.find(off); l == nil || !l.kept || !l.routed || l.state != leased || l.deadline <= now || l.expiry <= now || g.topic.removed(off) {
		return nil, 0, nil
	}
	return e.blockAt(g.topic, nil, off)
}

// gatherKept finds what has to be copied since the last checkpoint, and drops the copies that nobody needs any more.
func (e *Engine) gatherKept(batch *pebble.Batch) ([]keptItem, error) {
	now := e.stamp.Cluster
	var items []keptItem
	for _, inc := range sortedWhere(e.byInc, (*topic).mayKeep) {
		t := e.byInc[inc]
		var parking []*group // few have anything parked for longer
		for _, g := range t.byInc {
			if g.settings.ParkedRetention > 0 {
				g.fold(now, foldAll)
			}
			if len(g.kept) > 0 {
				parking = append(parking, g)
			}
		}
		keeps := func(off uint64) bool {
			return !t.removed(off) && slices.ContainsFunc(parking, func(g *group) bool { return g.kept[off] })
		}
		if t.first > t.keptLowest { // what was trimmed
			t.keptLowest = t.next
			for off := range t.keptRows {
				if off < t.first {
					t.keptOver = append(t.keptOver, off)
				} else {
					t.keptLowest = min(t.keptLowest, off)
				}
			}
		}
		for _, off := range t.keptOver {
			row, ok := t.keptRows[off]
			if !ok || keeps(off) {
				continue
			}
			delete(t.keptRows, off)
			delete(t.keptIDs, row.id)
			delete(e.keptUploads, row.upload)
			_ = batch.Delete(e.keys.key(rowKept, inc, off), nil)
		}
		slices.Sort(t.keptNew)
		fresh := slices.Compact(t.keptNew)
		t.keptNew, t.keptOver = nil, nil
		for _, off := range fresh {
			if _, ok := t.keptRows[off]; ok || !keeps(off) {
				continue
			}
			b, i, err := e.blockAt(t, nil, off)
			if err != nil {
				return nil, err
			}
			items = append(items, keptItem{topic: t, off: off, dep: b.dep(i), d: e.stored1(t, nil, b, i)})
		}
	}
	return items, nil
}

// mayKeep reports whether there are copies of the topic's messages, or may have to be. Of most topics there are none.
func (t *topic) mayKeep() bool {
	if len(t.keptRows)+len(t.keptNew)+len(t.keptOver) > 0 {
		return true
	}
	for _, g := range t.byInc {
		if g.settings.ParkedRetention > 0 || len(g.kept) > 0 {
			return true
		}
	}
	return false
}

// keptBatchBytes is where copies go to the store before the checkpoint they belong to: nothing asks for them earlier.
const keptBatchBytes = 8 << 20

// copyKept writes the copies, without holding mu.
func (e *Engine) copyKept(batch *pebble.Batch, items []keptItem) error {
	var early *pebble.Batch
	for at := 0; at < len(items); at += 64 {
		some := items[at:min(at+64, len(items))]
		ds := make([]Delivery, len(some))
		for i := range some {
			ds[i] = some[i].d
			ds[i].keep = true
		}
		if err := e.loadAll(ds); err != nil {
			return fmt.Errorf("engine: copying parked messages: %w", err)
		}
		to := batch
		if len(items) > 64 {
			if early == nil {
				early = e.db.NewBatch()
			}
			to = early
		}
		for i := range some {
			k := &some[i]
			_ = to.Set(e.keys.key(rowKept, k.topic.inc, k.off), appendKept(nil, &ds[i], k.dep), nil)
			k.d.Large, k.d.Body = ds[i].Large, nil
			e.mu.Lock()
			if e.byInc[k.topic.inc] == k.topic {
				e.noteKept(k.topic, k.off, &ds[i])
				k.topic.keptOver = append(k.topic.keptOver, k.off) // it may have been removed meanwhile
			}
			e.mu.Unlock()
		}
		if early != nil && (early.Len() >= keptBatchBytes || at+64 >= len(items)) {
			if err := errors.Join(early.Commit(pebble.NoSync), early.Close()); err != nil {
				return fmt.Errorf("engine: copying parked messages: %w", err)
			}
			early = nil
		}
	}
	return nil
}

// appendKept appends a copy: ID, times and contents of a message.
func appendKept(b []byte, d *Delivery, dep uint64) []byte {
	b = append(b, rowVersion)
	b = d.ID.append(b)
	b = d.Stream.append(b)
	b = codec.AppendVarint(b, d.PublishedAt)
	b = binary.AppendUvarint(b, dep)
	m := NewMessage{ContentType: d.ContentType, Headers: d.Headers, Deployment: d.Deployment, Body: d.Body, Large: d.Large, Fields: d.fields}
	return m.appendRecord(b)
}

func parseKept(row []byte, d *Delivery, contents bool) (dep uint64, err error) {
	r := newReader(row)
	if v := r.Byte(); v != rowVersion {
		return 0, rowError(rowKept, v)
	}
	id, stream, published := r.messageID(), r.streamID(), r.Varint()
	dep = r.Uvarint()
	var rec record
	parseRecord(&r, &rec)
	if err := r.Err(); err != nil {
		return 0, err
	}
	d.ID, d.Stream, d.PublishedAt = id, stream, published
	if contents {
		d.fill(&rec)
		d.Body = append(make([]byte, 0, len(d.Body)), d.Body...)
		d.fields = cloneFields(d.fields)
	}
	return dep, nil
}

// loadKept fills a delivery from the copy of its message, if there is one.
func (e *Engine) loadKept(topic, off uint64, d *Delivery, contents bool) (ok bool, err error) {
	_, size, err := e.readKept(topic, off, d, contents)
	return size > 0, err
}

// readKept returns the message's deployment and the size of the copy, 0 without one.
func (e *Engine) readKept(topic, off uint64, d *Delivery, contents bool) (dep uint64, size uint32, err error) {
	defer e.damaged(&err)
	v, closer, err := e.db.Get(e.keys.key(rowKept, topic, off))
	if errors.Is(err, pebble.ErrNotFound) {
		return 0, 0, nil
	}
	if err != nil {
		return 0, 0, fmt.Errorf("engine: reading a parked message: %w", err)
	}
	size = uint32(len(v))
	dep, err = parseKept(v, d, contents)
	return dep, size, errors.Join(err, closer.Close())
}

// keeps reports whether a group of the topic has an entry that outlives its message there.
func (t *topic) keeps(off uint64) bool {
	if t.removed(off) {
		return false
	}
	for _, g := range t.groups {
		if g.kept[off] {
			return true
		}
	}
	return false
}

// again describes a message of the unsettled set as its next delivery: from its block, or from its copy.
func (e *Engine) again(g *group, off uint64, l *lease) (Delivery, error) {
	b, i, err := e.blockAt(g.topic, g.cur, off)
	if err != nil {
		return Delivery{}, err
	}
	return e.againIn(b, i, g, l), nil
}

// againIn is again for a message whose block is known.
func (e *Engine) againIn(b *block, i uint32, g *group, l *lease) Delivery {
	d := e.stored1(g.topic, g, b, i)
	d.Receipt.Epoch = l.epoch
	d.Count = l.count
	if l.kept && l.expiry != never {
		d.ExpiresAt = e.wallAt(l.expiry)
	}
	d.LeaseUntil = e.stamp.Wall + l.deadline - l.granted
	return d
}

// keptBlock returns a block of the one message whose own has been removed, made from the message's copy.
func (e *Engine) keptBlock(t *topic, off uint64) (*block, error) {
	var d Delivery
	dep, size, err := e.readKept(t.inc, off, &d, false)
	if err != nil {
		return nil, err
	}
	if size == 0 {
		return nil, fmt.Errorf("engine: message at offset %d of topic %q is not stored", off, t.name)
	}
	b := &block{topic: t.inc, base: off, index: d.ID.Index, wall: d.PublishedAt, stream: d.Stream, count: 1, bytes: uint64(size)}
	if d.ID.Kind == KindDelayed {
		b.refs = []refRun{{index: d.ID.Index, pos: d.ID.Pos, count: 1, wall: d.PublishedAt, bytes: size, dep: dep}}
	} else {
		b.uniform, b.runs = true, []posRun{{d.ID.Pos, 1}}
		if dep != 0 {
			b.deps = []depRun{{dep: dep}}
		}
	}
	b.lastExpiry = never
	return b, nil
}

// keptBytes is what an entry that outlives its message counts for where the answers of commands are bounded: the message's own
// block, which would tell, may be gone on one node and not on another. An answer of nothing but the largest of them still fits into a frame.
const keptBytes = 1 << 20

// sizeIn is an estimate of the size of an entry's message, the same on every node.
func (l *lease) sizeIn(b *block, i uint32) uint64 {
	if l.kept {
		return keptBytes
	}
	return b.sizeOf(i)
}

// loadKeptRow notes a copy that is stored.
func (e *Engine) loadKeptRow(key, row []byte) error {
	topic, _ := keyPart(key, 0)
	off, ok := keyPart(key, 1)
	t := e.byInc[topic]
	if !ok || t == nil {
		return nil // of a topic deleted after the copy was made, or before the checkpoint it was made for
	}
	var d Delivery
	if _, err := parseKept(row, &d, true); err != nil {
		return err
	}
	e.noteKept(t, off, &d)
	t.keptOver = append(t.keptOver, off) // it may have been made for a checkpoint that was cut off
	return nil
}

// keptAgain is when the parts of a kept large message are looked at again, in ticks of the expiry index.
func keptAgain(upto int64) uint64 { return uint64(min(upto+3600*1000/expiryUnit, math.MaxInt64)) }

// recheckCopy has the next checkpoint look at the copy of a message that was removed.
func (t *topic) recheckCopy(off uint64) {
	if _, ok := t.keptRows[off]; ok {
		t.keptOver = append(t.keptOver, off)
	}
}

// firstKept returns an offset below which no group has an entry that outlives its message: one is found by its place, as long as
// that is not removed.
func (e *Engine) firstKept(t *topic) uint64 {
	first := t.next
	for _, g := range t.byInc {
		if len(g.kept) > 0 || g.settings.Park && g.settings.ParkedRetention > 0 {
			e.fold(g)
		}
		if len(g.kept) > 0 {
			c := g.chunks[g.order[0]]
			i := slices.IndexFunc(c.slots, func(l lease) bool { return l.state != slotFree })
			first = min(first, c.key<<chunkShift|uint64(c.slots[i].low))
		}
	}
	return first
}
