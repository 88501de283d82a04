package engine

import (
	"math"
	"time"

	"tercet.dev/tercet/engine/internal/pack"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
)

// special holds the optional attributes of a message being published.
type special struct {
	delay           uint32 // seconds
	byDefault       bool   // the retention is the topic's default
	key, deployment []byte
}

// applyPublish appends messages to a topic. end is where the command ends in the entry.
func (e *Engine) applyPublish(r *reader, end uint32, res *Result) error {
	name := r.Bytes()
	n := r.Count(recordBytesMin)
	e.beginPublish()
	var rec record
	for range n {
		size := len(r.Rest)
		start := end - uint32(size)
		parseRecord(r, &rec)
		if r.Failed {
			break
		}
		if code := e.noteRecord(&rec, start, uint32(size-len(r.Rest))); code != errs.OK && res.Code == errs.OK {
			res.Code = code
		}
		if rec.flags&recordLarge != 0 {
			res.Code = errs.BadRequest
		}
	}
	if r.Err() != nil || n == 0 {
		res.Code = errs.BadRequest
	}
	if res.Code != errs.OK {
		return nil
	}
	t, code := e.topicNamed(name)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	return e.publish(t, res)
}

// whole returns the message's size, including the parts of a large message.
func (h *recordHeadNote) whole() uint32 { return max(h.size, h.body) }

// publishedSize is what a message adds to its topic's published bytes. Below level 4 the parts of a large message do not count.
func (e *Engine) publishedSize(record, whole uint32) uint64 {
	if e.level < feature.Level4 {
		return uint64(record)
	}
	return uint64(max(record, whole))
}

func (e *Engine) beginPublish() {
	e.heads, e.specials = e.heads[:0], e.specials[:0]
}

// noteRecord validates a record, apart from the topic's settings, and adds it to the pending publish (e.heads).
func (e *Engine) noteRecord(rec *record, start, size uint32) (code errs.Code) {
	body := len(rec.body)
	switch {
	case rec.flags&recordLarge != 0:
		l, _ := parseLarge(rec.body)
		body = int(l.Bytes)
		if body > limits.LargeMessageBytesMax {
			code = errs.MessageTooLarge
		}
	case rec.flags&recordFields != 0:
		if body > limits.FieldsBytesMax {
			code = errs.MessageTooLarge
		}
	case body > limits.MessageBytesMax:
		code = errs.MessageTooLarge
	}
	if rec.flags&(recordDelay|recordKey|recordDeployment|recordDefault) != 0 || len(e.specials) > 0 {
		for len(e.specials) < len(e.heads) {
			e.specials = append(e.specials, special{})
		}
		switch {
		case rec.delay > math.MaxUint32, len(rec.key) > limits.IdempotencyKeyBytesMax, len(rec.deployment) > limits.NameBytesMax,
			rec.flags&recordDefault != 0 && rec.retention != 0, rec.delay > rec.retention && rec.retention > 0:
			code = errs.BadRequest
		}
		e.specials = append(e.specials, special{delay: uint32(rec.delay), byDefault: rec.flags&recordDefault != 0, key: rec.key, deployment: rec.deployment})
	}
	e.heads = append(e.heads, recordHeadNote{start: start, size: size, body: uint32(body), retention: uint32(min(rec.retention, math.MaxUint32))})
	if rec.headers > 0 && e.level >= KeyLevel {
		e.heads[len(e.heads)-1].key = rec.messageKey()
	}
	return code
}

// publish appends the pending messages (e.heads) to the topic, all or none.
func (e *Engine) publish(t *topic, res *Result) error { return e.publishAt(t, StreamID{}, res) }

// publishAt is publish with an explicit first stream ID, which must be above the topic's last. With 0-0 the ID is generated.
func (e *Engine) publishAt(t *topic, at StreamID, res *Result) error {
	n := len(e.heads)
	if t.settings != (TopicSettings{}) || len(e.specials) > 0 {
		if code, err := e.bound(t); code != errs.OK || err != nil {
			res.Code = code
			return err
		}
	}
	id, ok := t.nextStreamID(uint64(e.commandTime().Wall), e.idsFor(t, n))
	if at != (StreamID{}) {
		id, ok = at, at.leaves(e.idsFor(t, 0))
	}
	if !ok {
		res.Code = errs.StreamExhausted
		return nil
	}
	// Validation is complete: the publish cannot be rejected after this point.
	plain := n
	if len(e.specials) > 0 {
		var err error
		if plain, err = e.judge(t, res); err != nil {
			return err
		}
	}
	p := &res.Published
	p.Shard, p.Index, p.Pos, p.Count = e.o.Shard, e.index, e.pos, uint32(n)
	b := t.open
	if plain > 0 {
		b = e.blockOf(t, plain)
		p.Offset, p.Stream = b.end(), id
	}
	for i := range e.heads {
		h := &e.heads[i]
		if p.Kinds != nil && p.Kinds[i] != KindPlain {
			if p.Kinds[i] == KindDelayed {
				due := e.stamp.Cluster + int64(e.specials[i].delay)*1000
				e.stage(t, stagedMessage{pos: e.pos, start: h.start, size: h.size, whole: h.whole(), due: due, retention: h.retention,
					dep: e.deploymentOf(e.specials[i].deployment), key: h.key})
			}
			e.pos++
			if p.Kinds[i] == KindDelayed {
				t.published++
				t.bytes += e.publishedSize(h.size, h.whole())
			}
			continue
		}
		b.add(e.pos, h.retention, int(h.size), int(h.whole()))
		b.addID(id)
		b.addKey(h.key)
		id.Seq++
		if len(e.specials) > 0 {
			b.addDep(e.deploymentOf(e.specials[i].deployment))
		} else if b.deps != nil {
			b.addDep(0)
		}
		if b.own {
			b.starts = append(b.starts, b.ownRecord(e.entry, h.start, h.size))
		} else {
			b.starts = append(b.starts, h.start)
			if k := len(t.ranges); k > 0 && t.ranges[k-1].To == h.start {
				t.ranges[k-1].To = h.start + h.size
			} else {
				t.ranges = append(t.ranges, pack.Range{From: h.start, To: h.start + h.size})
			}
		}
		t.bytes += e.publishedSize(h.size, h.whole())
		t.noted(b.expiry(b.count - 1))
		e.pos++
	}
	t.changed = e.index
	t.dirty = true
	if plain == 0 {
		return nil
	}
	t.next += uint64(plain)
	t.last = b.streamOf(b.count - 1)
	t.published += uint64(plain)
	e.published(t)
	for _, g := range t.parked {
		e.look(g)
	}
	return nil
}

// publishEach publishes the pending messages one by one, so that the topic's settings can reject some and accept the rest.
func (e *Engine) publishEach(t *topic, _ StreamID, res *Result) error {
	heads := e.heads
	defer func() { e.heads = heads }()
	id, ok := t.nextStreamID(uint64(e.commandTime().Wall), e.idsFor(t, len(heads)))
	if !ok {
		res.Code = errs.StreamExhausted
		return nil
	}
	codes := make([]errs.Code, len(heads))
	added := uint32(0)
	for i := range heads {
		e.heads = heads[i : i+1]
		var one Result
		if err := e.publishAt(t, id, &one); err != nil {
			return err
		}
		if codes[i] = one.Code; one.Code != errs.OK {
			continue
		}
		if added == 0 {
			res.Published = one.Published
		}
		added++
		id.Seq++
	}
	res.Published.Count = added
	if added == 0 {
		res.Code = codes[0]
	}
	if int(added) < len(heads) {
		res.Codes = codes
	}
	return nil
}

// deploymentOf returns the hash of a deployment name. It caches the results, since an application uses few names.
func (s *entryScratch) deploymentOf(name []byte) uint64 {
	if len(name) == 0 {
		return 0
	}
	if d, ok := s.deploymentNames[string(name)]; ok {
		return d
	}
	if s.deploymentNames == nil || len(s.deploymentNames) >= 256 {
		s.deploymentNames = make(map[string]uint64)
	}
	d := deployment(name)
	s.deploymentNames[string(name)] = d
	return d
}

// bound applies the topic's retention settings to the pending messages, and checks its size and depth limits.
func (e *Engine) bound(t *topic) (errs.Code, error) {
	s := &t.settings
	longest := uint32(min(int64(s.RetentionMax/time.Second), math.MaxUint32))
	for i := range e.heads {
		h := &e.heads[i]
		if s.MessageBytesMax > 0 && int64(h.body) > s.MessageBytesMax {
			return errs.MessageTooLarge, nil
		}
		if len(e.specials) > 0 && e.specials[i].byDefault {
			h.retention = uint32(limits.RetentionDefault / time.Second)
			if s.RetentionDefault > 0 {
				h.retention = uint32(min(int64(s.RetentionDefault/time.Second), math.MaxUint32))
			}
		}
		if h.retention == 0 && s.RetentionDefault > 0 { // XADD without a retention
			h.retention = uint32(min(int64(s.RetentionDefault/time.Second), math.MaxUint32))
		}
		if longest > 0 && (h.retention == 0 || h.retention > longest) {
			h.retention = longest
		}
		if len(e.specials) > 0 && h.retention > 0 && e.specials[i].delay > h.retention {
			return errs.BadRequest, nil
		}
	}
	if s.DepthMax > 0 {
		b, i, err := e.firstLive(t, nil, 0, e.stamp.Cluster, true)
		if err != nil {
			return errs.OK, err
		}
		held := t.delayed + uint64(len(e.heads))
		switch {
		case b == nil:
		case e.level >= levelThree:
			live, err := e.depth(t, b.base+uint64(i), s.DepthMax-min(held, s.DepthMax))
			if err != nil {
				return errs.OK, err
			}
			held += live
		default:
			first := b.base + uint64(i)
			held += t.next - first
			if held > s.DepthMax && e.level >= levelTwo { // discount acknowledged messages that were dropped after the first live one
				held -= t.marked - t.marksIn(t.first, first)
			}
		}
		if held > s.DepthMax {
			known, err := e.known(t)
			if err != nil {
				return errs.OK, err
			}
			if n := uint64(known); known < len(e.heads) && held-n > s.DepthMax {
				if e.level >= levelTwo {
					e.catchUp(t) // a full topic may get no acknowledgements, so check its head for messages that are now droppable
				}
				return errs.TopicFull, nil
			}
		}
	}
	return errs.OK, nil
}

// known counts the pending messages that are duplicates by idempotency key. They do not add to the topic's depth.
func (e *Engine) known(t *topic) (n int, err error) {
	for i := range e.specials {
		if x := &e.specials[i]; len(x.key) > 0 {
			_, held, err := e.findKey(e.hashKey(t, x.deployment, x.key), e.stamp.Cluster)
			if err != nil {
				return 0, err
			}
			if held {
				n++
			}
		}
	}
	return n, nil
}

// judge classifies each pending message as plain, delayed or duplicate, and records new idempotency keys. It returns the number of plain
// messages.
func (e *Engine) judge(t *topic, res *Result) (plain int, err error) {
	now := e.stamp.Cluster
	p := &res.Published
	p.Kinds = make([]MessageKind, len(e.heads))
	for i := range e.heads {
		x := &e.specials[i]
		kind := KindPlain
		if x.delay > 0 {
			kind = KindDelayed
		}
		if len(x.key) > 0 {
			h := e.hashKey(t, x.deployment, x.key)
			original, held, err := e.findKey(h, now)
			if err != nil {
				return 0, err
			}
			if held {
				kind = KindDuplicate
				p.Originals = append(p.Originals, original)
			} else {
				e.holdKey(h, e.pos+uint32(i), kind, now, keyWindow(e.heads[i].retention))
			}
		}
		p.Kinds[i] = kind
		if kind == KindPlain {
			plain++
		}
	}
	if plain == len(e.heads) {
		p.Kinds = nil
	}
	return plain, nil
}

// lives reports whether a message exists and has not expired. It may still be delayed.
func (e *Engine) lives(t *topic, id MessageID, now int64) (bool, error) {
	b, i, err := e.byID(t, id)
	if err != nil || b != nil {
		return b != nil && b.expiry(i) > now, err
	}
	run, _, ok, err := e.waiting(t, id)
	return ok && run.expiry() > now, err
}

// idsFor returns how many stream IDs must remain to add n messages. It reserves one for each delayed message, which gets its ID when it is
// due and would otherwise be lost.
func (e *Engine) idsFor(t *topic, n int) uint64 {
	if e.level < levelTwo {
		return uint64(n)
	}
	return uint64(n) + t.delayed
}

// leaves reports whether at least n stream IDs exist above id.
func (id StreamID) leaves(n uint64) bool { return id.Ms < math.MaxUint64 || id.Seq <= math.MaxUint64-n }

// nextStreamID returns the first of n consecutive new stream IDs, or false if the IDs are exhausted.
func (t *topic) nextStreamID(wall, n uint64) (StreamID, bool) {
	id := StreamID{Ms: wall}
	switch {
	case wall > t.last.Ms:
	case t.last.Seq <= math.MaxUint64-n:
		id = StreamID{Ms: t.last.Ms, Seq: t.last.Seq + 1}
	case t.last.Ms < math.MaxUint64:
		id = StreamID{Ms: t.last.Ms + 1}
	default:
		return id, false
	}
	if id == (StreamID{}) {
		id.Seq = 1 // 0-0 is not a valid ID
	}
	return id, true
}
