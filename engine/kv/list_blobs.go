package kv

import (
	"bytes"
	"encoding/binary"

	"tercet.dev/tercet/internal/codec"
)

// A long element of a list is a blob with an object ID of its own, so that LMOVE moves only the reference. The list has a row for each
// blob that it owns, by which Sweep finds them after the list is deleted.

// blobRef is the value of a list's tagged entry.
type blobRef struct {
	id   uint64
	size int
}

func parseBlobRef(value []byte) blobRef {
	r := codec.Reader{Rest: value}
	ref := blobRef{r.Uvarint(), int(r.Uvarint())}
	check(r.Err())
	return ref
}

func (ref blobRef) encode() []byte {
	return binary.AppendUvarint(binary.AppendUvarint(nil, ref.id), uint64(ref.size))
}

func (k *Keyspace) blobOf(space []byte, ref blobRef) blob {
	return k.blobAt(space, ref.id, 0, ref.size)
}

func (k *Keyspace) ownedRow(space []byte, list uint64, ref blobRef) []byte {
	return binary.BigEndian.AppendUint64(append(k.objectPrefix(space, list, 9), subOwned), ref.id)
}

func (l *list) valueOf(e entry) []byte {
	if !e.tagged {
		return e.value
	}
	return l.head.k.readBlob(l.head.k.blobOf(l.head.o.space, parseBlobRef(e.value)))
}

func (l *list) reply(e entry) Value {
	if !e.tagged {
		return l.head.k.bulk(e.value)
	}
	return l.head.k.blobReply(l.head.k.blobOf(l.head.o.space, parseBlobRef(e.value)))
}

func (l *list) equals(e entry, value []byte) bool {
	return (!e.tagged || parseBlobRef(e.value).size == len(value)) && bytes.Equal(l.valueOf(e), value)
}

// element returns the entry for a new element. It writes a long one to a blob.
func (l *list) element(value []byte) entry {
	k := l.head.k
	if !k.needsBlob(len(value)) {
		return entry{value: value}
	}
	ref := blobRef{k.newID(), len(value)}
	k.writeBlob(k.blobOf(l.head.o.space, ref), value)
	return l.own(ref)
}

// own makes a blob the list's, and returns its entry.
func (l *list) own(ref blobRef) entry {
	k, o, value := l.head.k, l.head.o, ref.encode()
	k.set(k.ownedRow(o.space, k.ownID(&o.header), ref), value)
	o.extended = true
	o.blobs++
	return entry{value: value, tagged: true}
}

func (l *list) disown(ref blobRef) {
	o := l.head.o
	l.head.k.delete(l.head.k.ownedRow(o.space, o.id, ref))
	o.blobs--
	o.extended = o.blobs > 0
}

// blobsIn appends the blobs of the elements with from <= index < to, and spends the work of freeing them.
func (l *list) blobsIn(refs []blobRef, from, to int) []blobRef {
	if !l.head.o.extended {
		return refs
	}
	l.walk(from, to, false, func(e entry) bool {
		if e.tagged {
			ref := parseBlobRef(e.value)
			l.head.k.spend(writeWork + freeWork(ref.size))
			refs = append(refs, ref)
		}
		return true
	})
	return refs
}

// free deletes the blobs of elements that are being removed.
func (l *list) free(refs []blobRef) {
	for _, ref := range refs {
		l.disown(ref)
		l.head.k.freeBlob(l.head.k.blobOf(l.head.o.space, ref))
	}
}

// freeList deletes up to limit blobs of a deleted list and returns their number. Below the limit, it has dropped the list's rows too.
func (k *Keyspace) freeList(space []byte, id uint64, limit int) int {
	var refs []blobRef
	prefix := append(k.objectPrefix(space, id, 1), subOwned)
	check(k.Rows.Scan(prefix, PrefixEnd(prefix), func(_, value []byte) bool {
		refs = append(refs, parseBlobRef(value))
		return len(refs) < limit
	}))
	for _, ref := range refs {
		k.delete(k.ownedRow(space, id, ref))
		k.freeBlob(k.blobOf(space, ref))
	}
	if len(refs) < limit {
		k.drop(k.objectPrefix(space, id, 0))
	}
	return len(refs)
}

// copyTo gives the contents of a list that has an ID to a cleared object.
func (l *list) copyTo(to *object) {
	k := l.head.k
	var all batch
	var chunks [][][]byte
	l.walk(0, l.len(), false, func(e entry) bool {
		all.add(l.head.k, e)
		if e.tagged {
			chunks = append(chunks, k.readChunks(k.blobOf(l.head.o.space, parseBlobRef(e.value))))
		}
		return true
	})
	c := list{head: tree{k: k, o: to}, middle: tree{k: k, o: to}, tail: tree{k: k, o: to}}
	if len(chunks) > 0 {
		rest := all.entries
		for all = (batch{}); len(rest) > 0; {
			var e entry
			e, rest = cutElement(rest)
			if e.tagged {
				ref := blobRef{k.newID(), parseBlobRef(e.value).size}
				k.writeChunks(k.blobOf(to.space, ref), chunks[0])
				e, chunks = c.own(ref), chunks[1:]
			}
			all.add(l.head.k, e)
		}
	}
	c.middle.page(all)
	to.body = c.tail.appendTo(c.middle.appendTo(c.head.appendTo(nil)))
}
