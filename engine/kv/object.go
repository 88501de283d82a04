package kv

import (
	"encoding/binary"
	"slices"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/codec"
)

// A row's key begins with the space of its database (see spaceOf) and one of these bytes. DESIGN.md has the formats.
const (
	rowExpiring = 'e'
	rowHeader   = 'h'
	rowKeys     = 'k'
	rowPending  = 'p'
	rowObject   = 'o'
	rowExpiry   = 'x'
)

// The rows that belong to no space begin with one of these bytes, which are above the numbers of all databases.
const (
	rowGeneration = 'g'
	rowLastID     = 'i'
)

// Kind is the type of a key. The numbers are stored: append only.
type Kind uint8

// The types of keys.
const (
	KindNone Kind = iota
	KindString
	KindList
	KindSet
	KindZSet
	KindHash
	// KindStream has only a header; see Streams.
	KindStream
)

// String returns the name that TYPE reports.
func (k Kind) String() string {
	return [...]string{"none", "string", "list", "set", "zset", "hash", "stream"}[k]
}

// Expiry is when a key expires, in key time and as the Unix time that clients are told. The zero Expiry is never.
type Expiry struct{ At, Wall int64 }

// expiryAt returns the expiry for a Unix time in milliseconds.
func (k *Keyspace) expiryAt(wall int64) Expiry {
	const far = int64(1) << 60
	return Expiry{At: max(1, k.Now+min(max(wall, -far), far)-k.Wall), Wall: wall}
}

func (k *Keyspace) due(e Expiry) bool {
	if e.At == 0 || e.At > k.Now {
		return false
	}
	k.Lapsed = max(k.Lapsed, e.At)
	return true
}

// header is the row of a key.
type header struct {
	kind    Kind
	version uint64
	expiry  Expiry
	// id names the object's other rows, so that they do not depend on its key. It is 0 while there are none.
	id uint64
	// widest is the size of the largest node above wideBytes that the object has had since feature level 4, or 0.
	widest int
	extension
	// body is a short string, or the roots of a collection's trees.
	body []byte
}

// extension is what feature level 4 adds to a header. An object that has it also has an ID.
type extension struct {
	// extended is set for a string in chunks, a list that owns blobs, a sorted set with stale rows, and a hash that has ever had a tagged field.
	extended bool
	// inlineFields is set while the fields of a hash are in the header.
	inlineFields bool
	// blobs counts the blobs of a list. In a hash it is the last number given to one.
	blobs uint64
	// firstDeadline is the cluster time at which a hash's first field expires, and lastDeadline that at which all have. 0 is never.
	// In a sorted set, firstDeadline is when rows became stale.
	firstDeadline, lastDeadline int64
}

// These flags are added to the kind of a header that has widest, or an extension.
const (
	wideFlag     = 0x20
	extendedFlag = 0x40
)

// lapsed reports whether a key has expired, or is a hash whose fields all have.
func (k *Keyspace) lapsed(h *header) bool {
	return k.due(h.expiry) || k.due(Expiry{At: h.lastDeadline})
}

func (h *header) encode(arena *Arena) []byte {
	b := append(arena.newBytes(32+len(h.body)), byte(h.kind)+byte(wideFlag*btoi(h.widest != 0)+extendedFlag*btoi(h.extended)))
	b = binary.AppendUvarint(b, h.version)
	b = codec.AppendVarint(b, h.expiry.At)
	if h.expiry.At != 0 {
		b = codec.AppendVarint(b, h.expiry.Wall)
	}
	b = binary.AppendUvarint(b, h.id)
	if h.widest != 0 {
		b = binary.AppendUvarint(b, uint64(h.widest))
	}
	if h.extended {
		b = binary.AppendUvarint(append(b, byte(btoi(h.inlineFields))), h.blobs)
		b = codec.AppendVarint(codec.AppendVarint(b, h.firstDeadline), h.lastDeadline)
	}
	return append(b, h.body...)
}

func parseHeader(row []byte) header {
	r := codec.Reader{Rest: row}
	first := r.Byte()
	h := header{kind: Kind(first &^ (wideFlag | extendedFlag)), version: r.Uvarint()}
	if h.kind > KindStream {
		r.Fail()
	}
	h.expiry.At = r.Varint()
	if h.expiry.At != 0 {
		h.expiry.Wall = r.Varint()
	}
	h.id = r.Uvarint()
	if first&wideFlag != 0 {
		h.widest = int(r.Uvarint())
	}
	if first&extendedFlag != 0 {
		h.extension = extension{extended: true, inlineFields: r.UpTo(1) == 1, blobs: r.Uvarint(), firstDeadline: r.Varint(), lastDeadline: r.Varint()}
	}
	h.body = r.Take(uint64(len(r.Rest)))
	check(r.Err())
	return h
}

// Keys and unordered elements are sorted by a hash, which is the cursor of the SCAN commands. It has 48 bits because some
// clients keep the cursor in a floating-point number.
const (
	cursorBytes = 6
	cursorMax   = 1<<(8*cursorBytes) - 1
)

func appendCursor(b []byte, cursor uint64) []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint16(b, uint16(cursor>>32)), uint32(cursor))
}

// cursorAt is the inverse of appendCursor.
func cursorAt(b []byte) uint64 {
	return uint64(binary.BigEndian.Uint16(b))<<32 | uint64(binary.BigEndian.Uint32(b[2:]))
}

// hashed returns the cursor of name followed by name, which is valid until the command ends.
func (k *Keyspace) hashed(name []byte) []byte {
	return appendHashed(k.temp(cursorBytes+len(name)), name)
}

// appendHashed appends the cursor of name, and name.
func appendHashed(b, name []byte) []byte {
	return append(appendCursor(b, xxhash.Sum64(name)&cursorMax), name...)
}

// object is a key that a command has opened. The command changes header and then calls save. It must not hold two objects for
// one key if it changes either.
type object struct {
	header
	db        int
	name, row []byte
	// space is the beginning of row.
	space []byte
	// stored is what the key holds now, even if that has expired.
	stored header
	// existed is set if the key had a value when it was opened.
	existed bool
	// inserted has the members that the command has added to a sorted set with stale rows.
	inserted map[string]bool
}

// open looks a key up in the selected database. A missing or expired key has KindNone.
func (k *Keyspace) open(name []byte) *object { return k.openIn(k.DB, name) }

func (k *Keyspace) openIn(db int, name []byte) *object {
	if k.OnRead != nil {
		k.OnRead(db, name)
	}
	space := k.spaceOf(db)
	o := k.newObject()
	row := append(slices.Grow(o.row[:0], len(space)+1+cursorBytes+len(name)), space...)
	*o = object{db: db, name: name, space: row[:len(row):len(row)], row: appendHashed(append(row, rowHeader), name)}
	if row := k.get(o.row); row != nil {
		o.stored = parseHeader(row)
		if !k.lapsed(&o.stored) {
			o.header, o.existed = o.stored, true
		}
	}
	if o.kind == KindNone {
		k.Misses++
	} else {
		k.Hits++
	}
	return o
}

// openAs is open for a key that must be missing or of the given kind.
func (k *Keyspace) openAs(name []byte, kind Kind) *object {
	o := k.open(name)
	if o.kind != kind && o.kind != KindNone {
		fail(errWrongType)
	}
	return o
}

// clear empties an object, which may be a stream, for new contents. save discards the old ones.
func (k *Keyspace) clear(o *object) { o.header = header{} }

// protected reports whether, from feature level 10, a key must not be overwritten. It is a topic whose name a Valkey client
// has probably chosen by accident.
func (k *Keyspace) protected(o *object) bool {
	if o.kind != KindStream || k.Level < feature.Level10 {
		return false
	}
	used, err := k.Streams.UsedAsStream(o.key())
	refuse(err)
	return !used
}

// checkOverwrite ends a command that would overwrite a protected key.
func (k *Keyspace) checkOverwrite(o *object) {
	if k.protected(o) {
		fail(errWrongType)
	}
}

// checkOverwrites is checkOverwrite for pairs of key and value, before the first is written.
func (k *Keyspace) checkOverwrites(pairs [][]byte) {
	for i := 2; i < len(pairs) && k.Level >= feature.Level10; i += 2 { // the first write checks its own key
		k.checkOverwrite(k.open(pairs[i]))
		k.closeObjects()
	}
}

// remove deletes a key of any kind, in constant time.
func (k *Keyspace) remove(o *object) {
	k.clear(o)
	k.save(o)
}

// save stores an object, and maintains the counters and the expiry index. It deletes the key if the kind is
// KindNone or the expiry has passed. If the ID has changed, the rows under the old one are dropped.
func (k *Keyspace) save(o *object) {
	old := o.stored
	k.lastExpiry = old.expiry
	at := old.sweepAt()
	if old.hasStaleRows() {
		at = old.expiry.At
	}
	if at != 0 && at <= k.Now {
		k.notifyLapsed(o)
		if k.OnExpired != nil {
			k.OnExpired()
		}
	}
	if old.id != 0 && old.id != o.id {
		k.discard(o, &old)
	}
	if k.lapsed(&o.header) {
		if o.id != 0 {
			k.discard(o, &o.header)
		}
		o.kind = KindNone
	}
	if o.kind == KindNone {
		o.header = (header{})
		if old.kind == KindNone {
			return
		}
		k.delete(o.row)
	} else {
		o.version = k.Version
		row := o.encode(k.Arena)
		k.set(o.row, row)
		o.body = slices.Clip(row[len(row)-len(o.body):]) // instead of the workspace
	}
	switch {
	case old.kind != KindStream:
	case o.kind != KindStream:
		k.Streams.DropStream(o.db, o.name)
	case o.expiry != old.expiry:
		k.Streams.ExpireStream(o.db, o.name, o.expiry)
	}
	if d := btoi(o.kind != KindNone) - btoi(old.kind != KindNone); d != 0 {
		k.addTo(k.rowIn(o.space, rowKeys, 0), d)
	}
	if d := btoi(o.expiry.At != 0) - btoi(old.expiry.At != 0); d != 0 {
		k.addTo(k.rowIn(o.space, rowExpiring, 0), d)
	}
	k.reindex(o, &old)
	o.stored = o.header
	if k.OnChange != nil {
		k.OnChange(o.db, o.name, o.kind)
	}
}

// move gives the contents and expiry of from to another key of its database, in constant time.
func (k *Keyspace) move(from, to *object) {
	k.clear(to)
	to.header = from.header
	from.stored.id = 0
	k.remove(from)
	k.save(to)
}

// ownID returns the object's ID, which it allocates at the first call.
func (k *Keyspace) ownID(h *header) uint64 {
	if h.id == 0 {
		h.id = k.newID()
	}
	return h.id
}

func (k *Keyspace) newID() uint64 { return k.addTo(append(k.temp(1), rowLastID), 1) }

func btoi(b bool) int {
	if b {
		return 1
	}
	return 0
}
