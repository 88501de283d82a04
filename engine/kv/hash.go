package kv

import (
	"encoding/binary"

	"tercet.dev/tercet/engine/kv/keyevent"
	"tercet.dev/tercet/internal/codec"
)

// field is what a hash holds under a name. One with a blob or an expiry is stored as a tagged entry.
type field struct {
	// value is the contents, unless blob is not 0: that numbers a blob of size bytes under the hash's ID.
	value  []byte
	blob   uint64
	size   int
	expiry Expiry
}

func parseField(e entry) field {
	if !e.tagged {
		return field{value: e.value, size: len(e.value)}
	}
	r := codec.Reader{Rest: e.value}
	f := field{expiry: Expiry{At: r.Varint(), Wall: r.Varint()}, blob: r.Uvarint(), size: int(r.Uvarint())}
	if f.blob == 0 {
		f.value = r.Take(uint64(f.size))
	}
	check(r.Err())
	return f
}

func (f *field) entry(name []byte) entry {
	if f.blob == 0 && f.expiry.At == 0 {
		return entry{key: name, value: f.value}
	}
	b := codec.AppendVarint(codec.AppendVarint(make([]byte, 0, 24+len(f.value)), f.expiry.At), f.expiry.Wall)
	b = binary.AppendUvarint(binary.AppendUvarint(b, f.blob), uint64(f.size))
	return entry{name, append(b, f.value...), true}
}

// hash is a dict of fields. Fields that have expired stay in it, unseen by commands, until Sweep or a write removes them.
type hash struct {
	fields dict
	// deadlines has an element for each field that expires. Its key is the cluster time followed by the name.
	deadlines tree
	// edited, if not nil, has the fields that the command has changed and that may still be staged. A deleted one is nil.
	edited map[string]*field
	// reclaimed counts the expired fields that the command has replaced or deleted.
	reclaimed int
	changed   bool
	// event, if set, is the keyspace notification that edit sends.
	event string
}

// hashOf and openHash can be inlined, so the hash stays on the caller's stack.
func (k *Keyspace) hashOf(o *object) *hash { return new(hash).decode(k, o) }

func (k *Keyspace) openHash(key []byte) *hash { return new(hash).open(k, key) }

func (h *hash) open(k *Keyspace, key []byte) *hash { return h.decode(k, k.openAs(key, KindHash)) }

func (h *hash) decode(k *Keyspace, o *object) *hash {
	*h = hash{
		fields:    dict{tree{k: k, o: o, paged: o.id != 0 && !o.inlineFields}, KindHash},
		deadlines: tree{k: k, o: o, paged: true, deadlines: true},
	}
	if o.extended {
		k.decodeTrees(o, &h.fields.tree, &h.deadlines)
	} else {
		k.decodeTrees(o, &h.fields.tree)
	}
	return h
}

func deadlineKey(at int64, name []byte) []byte {
	return append(binary.BigEndian.AppendUint64(make([]byte, 0, 8+len(name)), uint64(at)), name...)
}

// expired returns the number of stored fields that have expired.
func (h *hash) expired() int {
	k := h.fields.k
	if !k.due(Expiry{At: h.fields.o.firstDeadline}) {
		return 0
	}
	n, _, _ := h.deadlines.seek(deadlineKey(k.Now+1, nil))
	k.due(Expiry{At: h.deadline(n - 1)}) // the result depends on it, which Keyspace.Lapsed must show
	return n
}

// deadline returns the time of a rank in deadlines.
func (h *hash) deadline(rank int) int64 {
	return int64(binary.BigEndian.Uint64(h.deadlines.at(rank).key))
}

// stored returns a field even if it has expired.
func (h *hash) stored(name []byte) (field, bool) {
	if f, edited := h.edited[string(name)]; edited && f == nil {
		return field{}, false
	} else if edited {
		return *f, true
	}
	e, found := h.fields.get(name)
	return parseField(e), found
}

// get returns a field. It sees the command's own changes only after trackEdits.
func (h *hash) get(name []byte) (field, bool) {
	if f, found := h.stored(name); found && !h.fields.k.due(f.expiry) {
		return f, true
	}
	return field{}, false
}

// each visits the fields that have not expired.
func (h *hash) each(visit func(name []byte, f field)) {
	h.fields.each(func(e entry) bool {
		if f := parseField(e); !h.fields.k.due(f.expiry) {
			visit(e.key, f)
		}
		return true
	})
}

func (h *hash) blobOf(f field) blob {
	return h.fields.k.blobAt(h.fields.o.space, h.fields.o.id, f.blob, f.size)
}

func (h *hash) valueOf(f field) []byte {
	if f.blob == 0 {
		return f.value
	}
	return h.fields.k.readBlob(h.blobOf(f))
}

func (h *hash) valueReply(f field) Value {
	h.fields.k.reserve(f.size)
	return Bulk(h.valueOf(f))
}

// reply returns the value of a field, or null.
func (h *hash) reply(name []byte) Value {
	f, found := h.get(name)
	if reply := h.valueReply(f); found {
		return reply
	}
	return Null
}

// allowEdits is tree.allowEdits for n fields.
func (h *hash) allowEdits(n int) {
	h.fields.k.spend(min(2*n, h.deadlines.count, int(h.deadlines.nodes)) * nodeBytes)
	h.fields.allowEdits(n)
}

// trackEdits makes get see the changes that follow.
func (h *hash) trackEdits() {
	if h.edited == nil {
		h.edited = map[string]*field{}
	}
}

// set gives a field a value and an expiry, which has not passed.
func (h *hash) set(name, value []byte, expiry Expiry) {
	k, o := h.fields.k, h.fields.o
	f := field{value: value, size: len(value), expiry: expiry}
	if k.needsBlob(len(value)) {
		k.ownID(&o.header)
		o.blobs++
		f.value, f.blob = nil, o.blobs
		k.writeBlob(h.blobOf(f), value)
	}
	h.put(name, f)
}

// put stores a field, which may have the blob of the one that it replaces.
func (h *hash) put(name []byte, f field) {
	e := f.entry(name)
	h.release(name, f.blob)
	if e.tagged {
		h.fields.o.extended = true
		h.fields.k.ownID(&h.fields.o.header)
	}
	if f.expiry.At != 0 {
		h.deadlines.stage(entry{key: deadlineKey(f.expiry.At, name)}, false)
	}
	if h.tracks() {
		h.edited[string(name)] = new(f)
	}
	h.fields.put(e)
	h.changed = true
}

// remove deletes a field, if it exists.
func (h *hash) remove(name []byte) {
	h.release(name, 0)
	if h.tracks() {
		h.edited[string(name)] = nil
	}
	h.fields.remove(name)
}

// tracks reports whether the next change belongs in edited. An extended hash needs that to release each blob once.
func (h *hash) tracks() bool {
	if h.fields.paged && h.fields.o.extended {
		h.trackEdits()
	}
	return h.fields.paged && h.edited != nil
}

// release removes the deadline of a field that is about to change, and its blob unless that is keep.
func (h *hash) release(name []byte, keep uint64) {
	if !h.fields.o.extended {
		return
	}
	old, _ := h.stored(name)
	if old.blob != 0 && old.blob != keep {
		h.fields.k.freeBlob(h.blobOf(old))
	}
	if old.expiry.At != 0 {
		h.deadlines.stage(entry{key: deadlineKey(old.expiry.At, name)}, true)
		h.reclaimed += btoi(h.fields.k.due(old.expiry))
	}
}

// edit calls change, which edits up to n fields, and saves the hash if that has changed it. It returns the change of the number
// of fields that commands see.
func (h *hash) edit(n int, change func()) int {
	h.allowEdits(n)
	before := h.fields.count
	change()
	h.fields.update()
	if h.changed || h.fields.count != before {
		h.save()
	}
	if h.event != "" {
		h.fields.k.notifyRemoval(keyevent.Hash, h.event, h.fields.o)
	}
	return h.fields.count - before + h.reclaimed
}

func (h *hash) save() {
	k, o := h.fields.k, h.fields.o
	if !o.extended {
		k.saveTrees(o, KindHash, &h.fields.tree)
		return
	}
	h.fields.update()
	moved := len(h.deadlines.staged) > 0
	h.deadlines.update()
	o.inlineFields, o.lastDeadline = !h.fields.paged, 0
	if h.deadlines.count == 0 {
		o.firstDeadline = 0
	} else if moved {
		o.firstDeadline = h.deadline(0)
	}
	if n := h.deadlines.count; n > 0 && n == h.fields.count {
		o.lastDeadline = h.deadline(n - 1)
	}
	k.saveTrees(o, KindHash, &h.fields.tree, &h.deadlines)
	if h.reclaimed > 0 {
		k.notify(keyevent.Hash, "hexpired", o)
	}
}

// reclaim deletes up to limit expired fields and returns their number.
func (h *hash) reclaim(limit int) int {
	n := min(limit, h.expired())
	h.edit(n, func() {
		h.deadlines.walk(0, n, false, func(e entry) bool {
			h.remove(e.key[8:])
			return true
		})
	})
	return n
}

// copyTo gives the contents of an extended hash to a cleared object.
func (h *hash) copyTo(to *object) {
	k := h.fields.k
	var fields, deadlines batch
	var large []field
	var chunks [][][]byte
	h.fields.walk(0, h.fields.count, false, func(e entry) bool {
		if f := parseField(e); f.blob != 0 {
			large, chunks = append(large, f), append(chunks, k.readChunks(h.blobOf(f)))
		}
		fields.add(h.fields.k, e)
		return true
	})
	h.deadlines.collect(&deadlines, 0, h.deadlines.count)

	c := hash{fields: dict{tree{k: k, o: to, count: fields.count, inline: h.fields.inline}, KindHash}, deadlines: tree{k: k, o: to, deadlines: true}}
	c.deadlines.page(deadlines)
	if h.fields.paged {
		c.fields.page(fields)
	}
	for i, f := range large {
		k.writeChunks(c.blobOf(f), chunks[i])
	}
	to.extension, to.body = h.fields.o.extension, c.deadlines.appendTo(c.fields.appendTo(nil))
}
