package kv

import (
	"bytes"
	"encoding/binary"

	"tercet.dev/tercet/internal/codec"
)

// A node of a tree is a sequence of entries, each a length-prefixed key and value. In a leaf an entry is an element. In an
// inner node it describes a child. Nodes are immutable, so a slice of one stays valid.

// nodeBytes is the size above which a node is split.
const nodeBytes = 2048

func appendEntry(b, key, value []byte) []byte {
	return codec.AppendBytes(codec.AppendBytes(b, key), value)
}

// cutEntry returns the first entry of a node.
func cutEntry(node []byte) (key, value, rest []byte) {
	// Both lengths usually take one byte.
	if len(node) > 0 && node[0] < 0x80 {
		if mid := 1 + int(node[0]); mid < len(node) && node[mid] < 0x80 {
			if end := mid + 1 + int(node[mid]); end <= len(node) {
				return node[1:mid:mid], node[mid+1 : end : end], node[end:]
			}
		}
	}
	r := codec.Reader{Rest: node[len(tagMark)*btoi(isTagged(node)):]}
	key, value = r.Bytes(), r.Bytes()
	if r.Failed {
		check(codec.ErrMalformed)
	}
	return key, value, r.Rest
}

// skipEntries returns a node without its first n entries.
func skipEntries(node []byte, n int) []byte {
	for range n {
		_, _, node = cutEntry(node)
	}
	return node
}

// tagMark precedes a tagged element. It is not a valid varint, so no entry of feature level 3 begins with it.
const tagMark = "\x80\x00"

func isTagged(node []byte) bool {
	return len(node) > 1 && node[0] == tagMark[0] && node[1] == tagMark[1]
}

type entry struct {
	key, value []byte
	// tagged means that value is not the client's bytes, but an encoded field of a hash or a list's reference to a blob.
	tagged bool
}

// cutElement is cutEntry for a leaf.
func cutElement(node []byte) (e entry, rest []byte) {
	e.tagged = isTagged(node)
	e.key, e.value, rest = cutEntry(node)
	return e, rest
}

func (e entry) appendTo(b []byte) []byte {
	if e.tagged {
		b = append(b, tagMark...)
	}
	return appendEntry(b, e.key, e.value)
}

// maxSize returns an upper bound on the size of the encoding.
func (e entry) maxSize() int { return len(e.key) + len(e.value) + 8 + len(tagMark)*btoi(e.tagged) }

// batch is a run of encoded elements.
type batch struct {
	entries []byte
	count   int
}

func (b *batch) add(k *Keyspace, e entry) {
	if size := len(b.entries) + e.maxSize(); size > cap(b.entries) {
		k.allocate(size + size/4)
	}
	b.entries = e.appendTo(codec.Grow(b.entries, e.maxSize()))
	b.count++
}

// batchOf returns a batch that is valid until the command ends.
func (k *Keyspace) batchOf(e entry) batch { return batch{e.appendTo(k.temp(e.maxSize())), 1} }

type child struct {
	// separator is above all keys of the previous child, and not above any key of this one. That of a first child means nothing.
	separator []byte
	// node numbers the child's row, and count is the number of elements below it.
	node  uint64
	count int
}

func cutChild(node []byte) (child, []byte) {
	separator, value, rest := cutEntry(node)
	number, n := binary.Uvarint(value)
	count, _ := binary.Uvarint(value[max(n, 0):])
	return child{separator, number, int(count)}, rest
}

func (c child) appendTo(b []byte) []byte {
	var value [2 * binary.MaxVarintLen64]byte
	return appendEntry(b, c.separator, binary.AppendUvarint(binary.AppendUvarint(value[:0], c.node), uint64(c.count)))
}

type piece struct {
	child
	entries []byte
}

// split cuts a node into pieces of about equal size, at most nodeBytes unless single entries are larger. An inner piece has at
// least two children, which bounds the height.
func split(node []byte, height int) []piece {
	least := 1 + btoi(height > 0)
	target := len(node) / (len(node)/nodeBytes + 1)
	var pieces []piece
	var p piece
	var previous []byte
	start, entries := node, 0
	for rest := node; len(rest) > 0; entries++ {
		key, _, after := cutEntry(rest)
		size := len(start) - len(rest)
		if entries >= least && (size >= target || len(start)-len(after) > nodeBytes) && (height == 0 || len(after) > 0) {
			p.entries = bytes.Clone(start[:size])
			pieces = append(pieces, p)
			p, start, entries = piece{separator: key}, rest, 0
			if height == 0 {
				p.separator = shortestAbove(previous, key)
			}
		}
		if height == 0 {
			p.count++
		} else {
			c, _ := cutChild(rest)
			p.count += c.count
		}
		previous, rest = key, after
	}
	p.entries = bytes.Clone(start)
	return append(pieces, p)
}

// shortestAbove returns the shortest prefix of key that is above previous, or key if there is none.
func shortestAbove(previous, key []byte) []byte {
	n := 0
	for n < len(previous) && n < len(key) && previous[n] == key[n] {
		n++
	}
	return key[:min(n+1, len(key))]
}
