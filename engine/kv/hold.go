package kv

import (
	"bytes"
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/codec"
)

// This file has the rows of held pops, and hold_commands.go their commands. See "Held pops" in DESIGN.md.

// rowHeld begins the rows of holders, which belong to no database. In a database's space it begins the row of a key that has holds.
const rowHeld = 'w'

var heldSpace = []byte{rowHeld}

// These follow rowHeld, and the ID of a holder.
const (
	subHolders = 'a'
	subHolder  = 'n'
	subSlot    = 't'
)

// holder is the row of a process whose clients pop.
type holder struct {
	name []byte
	// id names the rows of its slots. It is 0 for a holder that is not stored.
	id uint64
	// beat counts its commands, slots is above every slot that it has used, and holds counts those that have elements.
	beat, slots, holds uint64
}

func (k *Keyspace) holderNames() (names [][]byte) {
	r := codec.Reader{Rest: k.get(k.rowIn(heldSpace, subHolders, 0))}
	for len(r.Rest) > 0 && !r.Failed {
		names = append(names, r.Bytes())
	}
	check(r.Err())
	return names
}

func (k *Keyspace) setHolderNames(names [][]byte) {
	var value []byte
	for _, name := range names {
		value = codec.AppendBytes(value, name)
	}
	if row := k.rowIn(heldSpace, subHolders, 0); value == nil {
		k.delete(row)
	} else {
		k.set(row, value)
	}
}

func (k *Keyspace) holderRow(name []byte) []byte {
	return append(k.rowIn(heldSpace, subHolder, len(name)), name...)
}

func (k *Keyspace) openHolder(name []byte) holder {
	r := codec.Reader{Rest: k.get(k.holderRow(name))}
	if r.Rest == nil {
		return holder{name: name}
	}
	h := holder{name, r.Uvarint(), r.Uvarint(), r.Uvarint(), r.Uvarint()}
	check(r.Err())
	return h
}

func (k *Keyspace) saveHolder(h *holder) {
	if h.id != 0 {
		k.set(k.holderRow(h.name), appendUvarints(make([]byte, 0, 16), h.id, h.beat, h.slots, h.holds))
		k.wroteNoKey()
	}
}

func appendUvarints(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

// wroteNoKey tells a transaction that it has something to commit, although no key may have changed.
func (k *Keyspace) wroteNoKey() {
	if k.OnChange != nil && k.inTransaction() {
		k.OnChange(Databases, nil, KindNone)
	}
}

// slot is the row of one pop of a holder. Only the Ticket remains once the hold has ended.
type slot struct {
	Ticket
	hold
}

// hold has the elements of a pop. It is empty if from is 0.
type hold struct {
	from source
	key  Key
	// epoch is that of the heldKey, and order the holder's beat at the pop.
	epoch, order uint64
	// The elements are in pages, which are inline or in a blob. returned counts the bytes of the pages that were put back.
	inline   []byte
	blob     blobRef
	returned int
}

func (k *Keyspace) slotRow(h *holder, number uint32) []byte {
	return binary.BigEndian.AppendUint32(append(k.objectPrefix(heldSpace, h.id, 5), subSlot), number)
}

func (k *Keyspace) openSlot(h *holder, number uint32) (s slot) {
	s.Slot = number
	if uint64(number) >= h.slots {
		return s
	}
	r := codec.Reader{Rest: k.get(k.slotRow(h, number))}
	if r.Rest == nil {
		return s
	}
	s.Sequence = r.Uvarint()
	if len(r.Rest) > 0 {
		s.from, s.key.DB, s.epoch, s.order = source(r.UpTo(uint64(plainSet))), int(r.UpTo(Databases-1)), r.Uvarint(), r.Uvarint()
		s.blob, s.returned = blobRef{r.Uvarint(), int(r.Uvarint())}, int(r.Uvarint())
		s.key.Name, s.inline = r.Bytes(), r.Bytes()
	}
	check(r.Err())
	return s
}

// saveSlot stores a slot. The caller then saves the holder.
func (k *Keyspace) saveSlot(h *holder, s *slot) {
	if h.id == 0 {
		h.id = k.newID()
		k.setHolderNames(append(k.holderNames(), h.name))
	}
	h.slots = max(h.slots, uint64(s.Slot)+1)
	b := binary.AppendUvarint(make([]byte, 0, 32+len(s.key.Name)+len(s.inline)), s.Sequence)
	if s.from != 0 {
		b = appendUvarints(b, uint64(s.from), uint64(s.key.DB), s.epoch, s.order, s.blob.id, uint64(s.blob.size), uint64(s.returned))
		b = codec.AppendBytes(codec.AppendBytes(b, s.key.Name), s.inline)
	}
	k.set(k.slotRow(h, s.Slot), b)
}

// A page is the unit in which elements are put back: a 32-bit length, and arguments with their lengths. It ends at one of these sizes.
const (
	pageHeadBytes = 4
	pageArguments = 256
	pageBytes     = 64 << 10
)

// writePages stores elements in a hold.
func (k *Keyspace) writePages(h *hold, elements [][]byte) {
	size := 0
	for _, e := range elements {
		size += len(e) + pageHeadBytes + binary.MaxVarintLen32
	}
	pages := k.temp(size)
	for len(elements) > 0 {
		head := len(pages)
		pages = pages[:head+pageHeadBytes]
		for n := 0; len(elements) > 0 && (n%h.from.width() != 0 || n < pageArguments && len(pages)-head < pageBytes); n++ {
			pages, elements = codec.AppendBytes(pages, elements[0]), elements[1:]
		}
		binary.BigEndian.PutUint32(pages[head:], uint32(len(pages)-head-pageHeadBytes))
	}
	h.blob.size = len(pages)
	if len(pages) <= inlineBytes {
		h.inline = pages
		return
	}
	h.blob.id = k.newID()
	k.writeBlob(k.blobOf(heldSpace, h.blob), pages)
}

// heldBytes returns n bytes of a hold's pages.
func (k *Keyspace) heldBytes(h *hold, at, n int) []byte {
	if h.blob.id == 0 {
		return h.inline[at : at+n]
	}
	b := k.blobOf(heldSpace, h.blob)
	return k.joinChunks(at, at+n, func(i int) []byte { return k.get(b.row(i)) })
}

// heldKey is the row of a key that has holds. The key itself may be gone. Deleting the row cancels all of them at once, because
// the next row gets another epoch.
type heldKey struct {
	epoch, holds uint64
	// expiry is that of the key at its last held pop.
	expiry Expiry
}

func (k *Keyspace) heldKeyRow(key Key) []byte {
	return append(k.rowIn(k.spaceOf(key.DB), rowHeld, len(key.Name)), key.Name...)
}

func (k *Keyspace) openHeldKey(key Key) (h heldKey) {
	if r := (codec.Reader{Rest: k.get(k.heldKeyRow(key))}); r.Rest != nil {
		h = heldKey{r.Uvarint(), r.Uvarint(), Expiry{r.Varint(), r.Varint()}}
		check(r.Err())
	}
	return h
}

func (k *Keyspace) saveHeldKey(key Key, h heldKey) {
	if h.holds == 0 {
		k.delete(k.heldKeyRow(key))
		return
	}
	k.set(k.heldKeyRow(key), codec.AppendVarint(codec.AppendVarint(appendUvarints(nil, h.epoch, h.holds), h.expiry.At), h.expiry.Wall))
}

// beginHold replaces the hold of a slot by one without elements.
func (k *Keyspace) beginHold(h *holder, s *slot, from source, key Key, expiry Expiry) {
	held := k.openHeldKey(key)
	if s.from != 0 && s.epoch == held.epoch && held.expiry == expiry { // a worker's next job leaves the counts as they are
		k.freePages(&s.hold)
	} else {
		if held.holds == 0 {
			held.epoch = k.newID()
		}
		k.saveHeldKey(key, heldKey{held.epoch, held.holds + 1, expiry})
		h.holds++
		k.endHold(h, s)
	}
	s.hold = hold{from: from, key: key, epoch: held.epoch, order: h.beat}
}

// endHold empties a slot.
func (k *Keyspace) endHold(h *holder, s *slot) {
	if s.from == 0 {
		return
	}
	if held := k.openHeldKey(s.key); held.epoch == s.epoch {
		held.holds--
		k.saveHeldKey(s.key, held)
	}
	k.freePages(&s.hold)
	s.hold = hold{}
	h.holds--
}

func (k *Keyspace) freePages(h *hold) {
	if h.blob.id != 0 {
		k.freeBlob(k.blobOf(heldSpace, h.blob))
	}
}

// cancelHolds keeps the held elements of a key from returning. The caller has opened the key, which pays for this read too.
func (k *Keyspace) cancelHolds(key Key) {
	if k.Level < feature.Level7 {
		return
	}
	row := k.heldKeyRow(key)
	_, found, err := k.Rows.Get(row)
	check(err)
	if found {
		k.delete(row)
		k.wroteNoKey()
	}
}

// anyHolds reports whether a database without keys may still have rows that a flush must drop.
func (k *Keyspace) anyHolds() bool {
	return k.Level >= feature.Level7 && slices.ContainsFunc(k.holderNames(), func(name []byte) bool { return k.openHolder(name).holds > 0 })
}

// forget deletes a holder that has no holds.
func (k *Keyspace) forget(h *holder) {
	k.setHolderNames(slices.DeleteFunc(k.holderNames(), func(name []byte) bool { return bytes.Equal(name, h.name) }))
	k.delete(k.holderRow(h.name))
	k.drop(k.objectPrefix(heldSpace, h.id, 0))
	k.wroteNoKey()
}
