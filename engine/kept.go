package engine

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/internal/codec"
)

// Dead letters may outlive their block. Each checkpoint copies every dead letter that is retained past its message's expiry into its
// own row, so that the block can be deleted on time. A message is dead-lettered before it expires, so the copy is never later than the
// deletion. Copies are local to a node: reading from the block or from the copy gives the same result.

// offsetOf returns a message's offset by its ID, even if the message has expired and survives only as a dead letter. Its index rows
// remain until a checkpoint has made the copy.
func (ts *topicState) offsetOf(t *topic, id proto.MessageID) (uint64, bool, error) {
	b, i, err := ts.byID(t, id)
	if b != nil {
		return b.Base + uint64(i), true, nil
	}
	if err != nil {
		return 0, false, err
	}
	return ts.copyOf(t, id)
}

// expiredRouted looks up by ID a message that has a routed lease but is past its own expiry, which happens when a dead letter is
// redriven. It returns a nil block if there is none.
func (gs *groupState) expiredRouted(g *group, id proto.MessageID, now int64) (*block.Block, uint32, error) {
	if g == nil || len(g.kept) == 0 {
		return nil, 0, nil
	}
	off, ok, err := gs.Topics.offsetOf(g.topic, id)
	if err != nil || !ok {
		return nil, 0, err
	}
	if l := g.find(off); l == nil || !l.kept || !l.routed || l.state != leased || l.deadline <= now || l.expiry <= now || g.topic.removed(off) {
		return nil, 0, nil
	}
	return gs.Topics.blockAt(g.topic, nil, off)
}

// appendKept encodes the copy of a dead letter: its IDs, publish time, deployment and contents.
func appendKept(b []byte, d *proto.Delivery, dep uint64) []byte {
	b = append(b, store.RowVersion)
	b = proto.AppendMessageID(b, d.ID)
	b = proto.AppendStreamID(b, d.Stream)
	b = codec.AppendVarint(b, d.PublishedAt)
	b = binary.AppendUvarint(b, dep)
	m := proto.NewMessage{ContentType: d.ContentType, Headers: d.Headers, Deployment: d.Deployment, Body: d.Body, Large: d.Large, Fields: proto.SourceOf(d).Fields}
	return proto.AppendRecord(b, &m)
}

func parseKept(row []byte, d *proto.Delivery, contents bool) (dep uint64, err error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return 0, store.RowError(store.RowKept, v)
	}
	id, stream, published := r.MessageID(), r.StreamID(), r.Varint()
	dep = r.Uvarint()
	var rec proto.Record
	proto.ParseRecord(&r, &rec)
	if err := r.Err(); err != nil {
		return 0, err
	}
	d.ID, d.Stream, d.PublishedAt, proto.SourceOf(d).Key = id, stream, published, rec.MessageKey()
	if contents {
		proto.FillDelivery(d, &rec)
		d.Body = append(make([]byte, 0, len(d.Body)), d.Body...)
		proto.SourceOf(d).Fields = proto.CloneFields(proto.SourceOf(d).Fields)
	}
	return dep, nil
}

// loadKept fills a delivery from the copy of its message, if there is one.
func (ts *topicState) loadKept(topic, off uint64, d *proto.Delivery, contents bool) (ok bool, err error) {
	_, size, err := ts.readKept(topic, off, d, contents)
	return size > 0, err
}

// readKept returns the message's deployment and the size of the copy, 0 without one.
func (ts *topicState) readKept(topic, off uint64, d *proto.Delivery, contents bool) (dep uint64, size uint32, err error) {
	defer ts.RecoverCorruption(&err)
	v, closer, err := ts.DB.Get(ts.Key(store.RowKept, topic, off))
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

// keepsDeadLetter reports whether any group retains the message at off past its expiry.
func keepsDeadLetter(t *topic, off uint64) bool {
	if t.removed(off) {
		return false
	}
	for _, g := range groupsOf(t).groups {
		if g.kept.has(off) {
			return true
		}
	}
	return false
}

// redelivery builds the Delivery for an unacknowledged message from its lease and its block or dead-letter copy.
func (gs *groupState) redelivery(g *group, off uint64, l *lease) (proto.Delivery, error) {
	b, i, err := gs.Topics.blockAt(g.topic, g.cur, off)
	if err != nil {
		return proto.Delivery{}, err
	}
	return gs.redeliveryIn(b, i, g, l), nil
}

// redeliveryIn is again for a message whose block is known.
func (gs *groupState) redeliveryIn(b *block.Block, i uint32, g *group, l *lease) proto.Delivery {
	d := gs.deliveryAt(g.topic, g, b, i)
	d.Receipt.Epoch = l.epoch
	d.Count, d.Handoffs = l.count, l.handoffs
	if l.kept && l.expiry != order.Never {
		d.ExpiresAt = gs.WallAt(l.expiry)
	}
	d.LeaseUntil = gs.Stamp.Wall + l.deadline - l.granted
	return d
}

// keptBlock builds a one-message block from a dead letter's copy, for use after the original block was deleted.
func (ts *topicState) keptBlock(t *topic, off uint64) (*block.Block, error) {
	var d proto.Delivery
	dep, size, err := ts.readKept(t.inc, off, &d, false)
	if err != nil {
		return nil, err
	}
	if size == 0 {
		return nil, fmt.Errorf("engine: message at offset %d of topic %q is not stored", off, t.name)
	}
	b := &block.Block{Topic: t.inc, Base: off, Index: d.ID.Index, Wall: d.PublishedAt, Stream: d.Stream, Count: 1, Bytes: uint64(size)}
	if d.ID.Kind == proto.KindDelayed {
		b.Refs = []block.RefRun{{Index: d.ID.Index, Pos: d.ID.Pos, Count: 1, Wall: d.PublishedAt, Bytes: size, Dep: dep, Key: proto.SourceOf(&d).Key}}
	} else {
		b.Uniform, b.Runs = true, []block.PosRun{{Pos: d.ID.Pos, Count: 1}}
		b.AddKey(proto.SourceOf(&d).Key)
		if dep != 0 {
			b.Deps = []block.DepRun{{Dep: dep}}
		}
	}
	b.LastExpiry = order.Never
	return b, nil
}

// keptBytes is the size assumed for a message retained past its expiry when a response's size is limited. The real size is in its
// block, which some nodes may have deleted. The value is large enough that a response of only maximum-size messages fits in a frame.
const keptBytes = 1 << 20

// sizeIn is an estimate of the size of an entry's message, the same on every node.
func (l *lease) sizeIn(b *block.Block, i uint32) uint64 {
	if l.kept {
		return keptBytes
	}
	return b.SizeOf(i)
}

// keptAgain returns the expiry index tick, one hour after upto, at which the parts of a large dead letter are checked again.
func keptAgain(upto int64) uint64 { return uint64(min(upto+3600*1000/store.ExpiryUnit, math.MaxInt64)) }

// firstKept returns a lower bound on the offsets that groups retain past their expiry. The topic's first offset must not move beyond
// it, or those messages would count as removed.
func (gs *groupState) firstKept(t *topic) uint64 {
	first := t.next
	for _, g := range groupsOf(t).byInc {
		if len(g.kept) > 0 || g.settings.Park && g.settings.ParkedRetention > 0 {
			gs.fold(g)
		}
		if len(g.kept) > 0 {
			first = min(first, g.firstOffset())
		}
	}
	return first
}
