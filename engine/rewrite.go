package engine

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/pack"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
)

// rewritePacks compacts mostly dead packs during a checkpoint. It copies the live records to a new pack and writes the updated block
// headers to batch. It must run before the batch's deletions, so that it does not restore a deleted header. Payload locations are not
// replicated state, so its timing is invisible to clients.
//
// A part of a large message counts as live while its row exists; parts that this checkpoint deletes are reclaimed by the next scan. gone
// lists the large messages whose parts can be deleted.
func rewritePacks(us *uploadState, batch *pebble.Batch) (rewritten map[uint64]bool, gone []proto.Large, err error) {
	p := us.Packs
	if us.Exporting() {
		return nil, nil, nil // an export holds hard links to the packs, so no space would be freed
	}
	us.Mu.Lock()
	now, applied := us.Stamp.Cluster, us.Index
	var scan *pack.Scan
	if us.Durable.Load() != nil && p.ScanDue(now, us.Pressure.Load()) {
		scan = p.BeginScan()
	}
	us.Mu.Unlock()
	if scan == nil {
		return nil, nil, nil
	}
	if gone, err = us.goneLarge(applied, now); err != nil {
		return nil, nil, err
	}
	victims, err := packsToRewrite(us, scan, now, applied)
	if err != nil || len(victims) == 0 {
		return nil, gone, err
	}
	blocks, parts, ahead := p.NewCopier(&us.Mu), p.NewCopier(&us.Mu), p.NewReadAhead()
	err = us.Topics.eachStored(func(b *block) error {
		if !victims[b.at.Pack] || b.index > applied {
			return nil
		}
		n, dead := us.Topics.aliveIn(b, now)
		if n == 0 {
			// All its messages are gone, but the header stays until the last one would have expired. Clear its payload location.
			b.at = pack.Place{}
			_ = batch.Set(us.Key(store.RowBlock, b.topic, b.base), b.appendRow(nil), nil) // writing to an unindexed batch cannot fail
			return nil
		}
		payload, err := ahead.Read(b.topic, b.base, b.at)
		if err != nil {
			return err
		}
		b.at, err = blocks.Append(b.topic, b.base, int(b.bytes), b.lastExpiry, func(dst []byte) []byte { return appendThinned(dst, payload, dead) })
		if err != nil {
			return err
		}
		b.addLive(blocks.Lifetimes(), now, dead)
		_ = batch.Set(us.Key(store.RowBlock, b.topic, b.base), b.appendRow(nil), nil) // cannot fail
		return nil
	})
	if err == nil {
		err = us.eachPart(func(key []byte, index uint64, at pack.Place) error {
			if !victims[at.Pack] || index > applied {
				return nil
			}
			topic, _ := store.KeyPart(key, 0)
			upload, _ := store.KeyPart(key, 1)
			part, err := p.Read(topic, upload, at)
			if err != nil {
				return err
			}
			at, err = parts.Append(topic, upload, len(part), order.Never, func(dst []byte) []byte { return append(dst, part...) })
			if err != nil {
				return err
			}
			addPart(parts.Lifetimes(), at)
			_ = batch.Set(key, appendPart(nil, index, at), nil) // cannot fail
			return nil
		})
	}
	if err = errors.Join(err, blocks.Close(), parts.Close()); err != nil {
		return nil, nil, fmt.Errorf("engine: rewriting packs: %w", err)
	}
	return victims, gone, nil
}

// packsToRewrite finds the packs to be rewritten.
func packsToRewrite(us *uploadState, scan *pack.Scan, now int64, applied uint64) (victims map[uint64]bool, err error) {
	err = us.Topics.eachStored(func(b *block) error {
		live := scan.Lifetimes(b.at)
		if b.index > applied {
			return nil // applied after the scan began; Apply accounts for it
		}
		if n, dead := us.Topics.aliveIn(b, now); n > 0 {
			b.addLive(live, now, dead)
		}
		return nil
	})
	if err == nil {
		err = us.eachPart(func(_ []byte, index uint64, at pack.Place) error {
			if index <= applied {
				addPart(scan.Lifetimes(at), at)
			}
			return nil
		})
	}
	if err != nil {
		return nil, err
	}
	room := store.FreeBytes(us.Config.FS, us.Config.Dir)
	us.Mu.Lock()
	defer us.Mu.Unlock()
	return scan.Victims(now, us.Pressure.Load(), room)
}

// addLive counts the stored bytes of a block's messages, except for those marked in dead, which may be nil.
func (b *block) addLive(l *pack.Lifetimes, now int64, dead []bool) {
	l.Add(now, b.lastExpiry, b.at.Overhead())
	if b.uniform && dead == nil {
		l.Add(now, b.lastExpiry, b.bytes)
		return
	}
	for i := range b.count {
		if dead == nil || !dead[i] {
			l.Add(now, b.expiry(i), min(proto.RecordSize(b.sizeOf(i)), b.bytes))
		}
	}
}

// addPart counts the stored bytes of a part of a large message.
func addPart(l *pack.Lifetimes, at pack.Place) {
	l.Add(0, order.Never, at.Overhead()+uint64(at.Length))
}

// eachPart visits the rows of all parts.
func (us *uploadState) eachPart(visit func(key []byte, index uint64, at pack.Place) error) error {
	return us.Scan(store.RowPart, func(key, row []byte) error {
		index, at, err := parsePart(row)
		if err != nil {
			return err
		}
		return visit(key, index, at)
	})
}

// eachStored visits the stored blocks that have a payload of their own. The block is reused after each visit.
func (ts *topicState) eachStored(visit func(b *block) error) error {
	b := new(block)
	return ts.Scan(store.RowBlock, func(key, row []byte) error {
		topic, _ := store.KeyPart(key, 0)
		base, _ := store.KeyPart(key, 1)
		if err := b.parse(topic, base, row); err != nil || b.at.Length == 0 {
			return err
		}
		return visit(b)
	})
}

// aliveIn counts the messages of a block that are neither expired nor removed. If n is not 0, dead marks the others, and is nil if there
// are none.
func (ts *topicState) aliveIn(b *block, now int64) (n uint32, dead []bool) {
	ts.Mu.RLock()
	defer ts.Mu.RUnlock()
	t := ts.byInc[b.topic]
	if t == nil || b.lastExpiry <= now || b.end() <= t.first {
		return 0, nil
	}
	if b.uniform && t.marked == 0 && b.base >= t.first {
		return b.count, nil
	}
	return t.aliveIn(b, now, true)
}

func (t *topic) aliveIn(b *block, now int64, which bool) (n uint32, dead []bool) {
	for i := range b.count {
		if b.expiry(i) > now && !t.removed(b.base+uint64(i)) {
			n++
			continue
		}
		if which && dead == nil {
			dead = make([]bool, b.count)
		}
		if which {
			dead[i] = true
		}
	}
	return n, dead
}

// appendThinned appends a payload with an empty record in place of each dead one.
func appendThinned(dst, payload []byte, dead []bool) []byte {
	if !slices.Contains(dead, true) {
		return append(dst, payload...)
	}
	r := proto.NewReader(payload)
	r.Byte()
	r.Uvarint()
	dst = append(dst, payload[:len(payload)-len(r.Rest)]...)
	for i := range dead {
		rest := r.Rest
		r.Bytes()
		if dead[i] {
			dst = append(dst, 0)
		} else {
			dst = append(dst, rest[:len(rest)-len(r.Rest)]...)
		}
	}
	return dst
}
