package engine

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// rewritePacks rewrites, at a checkpoint, the packs of which little is alive: what lives is copied into
// a new pack, without the records that nobody can ask for any more, and the batch gets headers that say so. It goes
// before all removals of the same batch, so that what they take is gone. Whether it runs, and when, has no effect on
// what anybody sees: the place in a header is no part of the logical state.
//
// A part of a large message is alive as long as it has a row; what this checkpoint removes is left to the next look. gone are messages that
// need theirs no more.
func (e *Engine) rewritePacks(batch *pebble.Batch) (rewritten []uint64, gone []Large, err error) {
	p := e.packs
	if _, err := p.fs.Stat(e.exportDir()); err == nil {
		return nil, nil, nil // it has links to the packs: what they take would not be free
	}
	e.mu.Lock()
	now, applied := e.stamp.Cluster, e.index
	total := uint64(0)
	for _, k := range p.list {
		total += k.takes()
	}
	look := len(p.durable) > 0 && p.grown.due(p.limit, total, now)
	e.mu.Unlock()
	if !look {
		return nil, nil, nil
	}
	if gone, err = e.goneLarge(applied, now); err != nil {
		return nil, nil, err
	}
	victims, err := e.wastedPacks(now, applied)
	if err != nil || len(victims) == 0 {
		return nil, gone, err
	}
	blocks, parts := packCopy{e: e}, packCopy{e: e, parts: true}
	err = e.eachStored(func(b *block) error {
		if !victims[b.at.pack] || b.index > applied {
			return nil
		}
		n, dead := e.aliveIn(b, now, true)
		if n == 0 {
			// The header stays until its last message expires, if one was removed before that: it has no payload any more.
			b.at = place{}
			_ = batch.Set(e.keys.key(rowBlock, b.topic, b.base), b.appendRow(nil), nil) // a batch in memory takes everything
			return nil
		}
		payload, err := p.read(b.topic, b.base, b.at)
		if err != nil {
			return err
		}
		w, err := blocks.writer()
		if err != nil {
			return err
		}
		b.at = w.add(b, func(dst []byte) []byte { return appendThinned(dst, payload, dead) })
		_ = batch.Set(e.keys.key(rowBlock, b.topic, b.base), b.appendRow(nil), nil) // a batch in memory takes everything
		return w.write(false)
	})
	if err == nil {
		err = e.eachPart(func(key []byte, index uint64, at place) error {
			if !victims[at.pack] || index > applied {
				return nil
			}
			topic, _ := keyPart(key, 0)
			upload, _ := keyPart(key, 1)
			part, err := p.read(topic, upload, at)
			if err != nil {
				return err
			}
			w, err := parts.writer()
			if err != nil {
				return err
			}
			at = w.append(topic, upload, len(part), func(dst []byte) []byte { return append(dst, part...) })
			_ = batch.Set(key, appendPart(nil, index, at), nil) // a batch in memory takes everything
			return w.write(false)
		})
	}
	if err = errors.Join(err, blocks.seal(), parts.seal()); err != nil {
		return nil, nil, fmt.Errorf("engine: rewriting packs: %w", err)
	}
	return sortedKeys(victims), gone, nil
}

// rewritePacksMax is about how many packs one checkpoint writes: the room of what they replace is free only afterwards. On a disk that is nearly
// full, which may be why something was purged, it writes less.
const rewritePacksMax = 4

// wastedPacks finds the packs to be rewritten.
func (e *Engine) wastedPacks(now int64, applied uint64) (victims map[uint64]bool, err error) {
	p := e.packs
	alive := make(map[uint64]uint64)
	err = e.eachStored(func(b *block) error {
		bytes := uint64(b.at.length)
		if b.at.inLog {
			bytes = b.bytes // others have their share of the same place
		}
		if b.index <= applied {
			n, _ := e.aliveIn(b, now, false)
			bytes = bytes * uint64(n) / uint64(b.count)
		}
		alive[b.at.pack] += bytes
		return nil
	})
	if err == nil {
		err = e.eachPart(func(_ []byte, _ uint64, at place) error {
			alive[at.pack] += uint64(at.length)
			return nil
		})
	}
	if err != nil {
		return nil, err
	}
	victims = make(map[uint64]bool)
	copied, room := uint64(0), roomOn(p.fs, p.dir)
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, n := range sortedKeys(p.list) {
		// One that has got something since the last checkpoint holds what was not looked at.
		k := p.list[n]
		if k.size != k.listed || k == p.tail || p.cur != nil && p.cur.pack == k || !k.wasted(alive[n]) {
			continue
		}
		if copied > 0 && copied+alive[n] > rewritePacksMax*p.limit || copied+alive[n] > room/2 {
			p.grown.more = true
			continue
		}
		copied += alive[n]
		if p.parts != nil && p.parts.pack == k {
			if err := p.seal(&p.parts); err != nil {
				return nil, err
			}
		}
		victims[n] = true
	}
	return victims, nil
}

// packCopy is where rewriting puts what lives on: packs of its own, beside those that Apply adds to.
type packCopy struct {
	e     *Engine
	parts bool
	w     *packWriter
}

// writer returns a pack with room.
func (c *packCopy) writer() (w *packWriter, err error) {
	if c.w != nil && c.w.size >= c.e.packs.limit {
		err = c.seal()
	}
	if err == nil && c.w == nil {
		c.e.mu.Lock()
		c.w, err = c.e.packs.create(c.parts)
		c.e.mu.Unlock()
	}
	return c.w, err
}

func (c *packCopy) seal() error {
	if c.w == nil {
		return nil
	}
	err := c.w.write(true) // it may wait for the disk: not while Apply waits for mu
	c.e.mu.Lock()
	defer c.e.mu.Unlock()
	return errors.Join(err, c.e.packs.seal(&c.w))
}

// eachPart visits the rows of all parts.
func (e *Engine) eachPart(visit func(key []byte, index uint64, at place) error) error {
	return e.scan(rowPart, func(key, row []byte) error {
		index, at, err := parsePart(row)
		if err != nil {
			return err
		}
		return visit(key, index, at)
	})
}

// eachStored visits the stored blocks that have a payload of their own.
func (e *Engine) eachStored(visit func(b *block) error) error {
	return e.scan(rowBlock, func(key, row []byte) error {
		topic, _ := keyPart(key, 0)
		base, _ := keyPart(key, 1)
		b, err := parseBlock(topic, base, row)
		if err != nil || b.at.length == 0 {
			return err
		}
		return visit(b)
	})
}

// aliveIn counts the messages of a block that are neither expired nor removed and, if asked, says which are not; nil
// means that all are alive.
func (e *Engine) aliveIn(b *block, now int64, which bool) (n uint32, dead []bool) {
	e.mu.RLock()
	defer e.mu.RUnlock()
	t := e.byInc[b.topic]
	if t == nil || b.lastExpiry <= now || b.end() <= t.first {
		return 0, nil
	}
	if b.uniform && t.marked == 0 && b.base >= t.first {
		return b.count, nil
	}
	return t.aliveIn(b, now, which)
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
	r := newReader(payload)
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
