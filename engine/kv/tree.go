package kv

import (
	"bytes"
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/codec"
)

// The byte between an object's prefix and the rest of a row's key.
const (
	subOwned    = 'b'
	subChunk    = 'c'
	subDeadline = 'd'
	subStale    = 'g'
	subMember   = 'm'
	subNode     = 'n'
	subString   = 's'
)

// Work that a command spends in advance, or for what it keeps in memory.
const (
	// searchWork is about what finding one element in a large tree takes.
	searchWork = 8192
	// editWork is for one change of a tree.
	editWork = 2048
	// writeWork is for one row that is set or deleted.
	writeWork = 256
	// holdWork is for one element that is sorted or put in a map.
	holdWork = 128
)

// wideBytes is the size above which a node, which has a very long member or field name, is noted in the header.
const wideBytes = 1 << 20

// allowSearches raises the bound on work for a command that looks up each of its arguments, whose number is limited already.
func (k *Keyspace) allowSearches(args [][]byte) { k.work -= len(args) * 2 * searchWork }

// tree is a sequence of elements that is addressed by rank and, if its keys ascend, by key. It is either one leaf in the key's
// header, or paged: a B+tree in which each node is a row and each inner node counts the elements below its children. It only
// reads single rows, so it never steps over the tombstones of deleted ones.
type tree struct {
	k *Keyspace
	o *object

	count int
	paged bool
	// deadlines marks the second tree of a hash, whose nodes have rows of their own.
	deadlines bool
	// inline is the leaf of a tree that is not paged.
	inline []byte
	// root numbers the root's row, or is 0 in an empty tree. A leaf has height 0. nodes is the last number given to a row.
	root, nodes uint64
	height      int
	// staged are the edits that update has not applied yet.
	staged []keyEdit
	// lookups counts the calls of lookup, and indexes has its inner nodes by their address.
	lookups int
	indexes map[*byte][]int32
}

func (t *tree) decode(r *codec.Reader) {
	t.count = int(r.Uvarint())
	if t.paged {
		t.root, t.nodes, t.height = r.Uvarint(), r.Uvarint(), int(r.Uvarint())
	} else {
		t.inline = r.Bytes()
	}
}

func (t *tree) appendTo(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(t.count))
	if !t.paged {
		return codec.AppendBytes(b, t.inline)
	}
	return binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(b, t.root), t.nodes), uint64(t.height))
}

// decodeTrees reads the trees of an object from its header. Those of a missing key stay empty.
func (k *Keyspace) decodeTrees(o *object, trees ...*tree) {
	if o.kind == KindNone {
		return
	}
	if k.writing {
		k.spend(2 * o.widest) // it may come upon that node after its first change, and rewrite it
	}
	r := codec.Reader{Rest: o.body}
	for _, t := range trees {
		t.decode(&r)
	}
	check(r.Err())
}

// saveTrees applies the staged edits and stores a collection's header. A collection without elements is deleted.
func (k *Keyspace) saveTrees(o *object, kind Kind, trees ...*tree) {
	count, size := 0, 0
	for _, t := range trees {
		t.update()
		count, size = count+t.count, size+len(t.inline)+16
	}
	if count == 0 {
		if o.id == o.stored.id && !o.hasStaleRows() {
			o.stored.id = 0 // its rows went with its elements
		}
		k.remove(o)
		return
	}
	o.kind, o.body = kind, k.temp(size)
	for _, t := range trees {
		o.body = t.appendTo(o.body)
	}
	k.save(o)
}

// reset empties a tree and gives up its object's rows, which save discards. The command has not written any of them.
func (t *tree) reset() {
	t.o.id, t.o.widest, t.o.extension = 0, 0, extension{}
	*t = tree{k: t.k, o: t.o}
}

// page replaces an inline tree by a paged one with the given elements.
func (t *tree) page(b batch) {
	t.k.ownID(&t.o.header)
	*t = tree{k: t.k, o: t.o, paged: true, deadlines: t.deadlines, staged: t.staged}
	t.splice(0, 0, b)
}

func (t *tree) row(node uint64) []byte {
	sub := byte(subNode)
	if t.deadlines {
		sub = subDeadline
	}
	return binary.BigEndian.AppendUint64(append(t.k.prefix(t.o, 9), sub), node)
}

func (t *tree) load(node uint64) []byte {
	row := t.k.get(t.row(node))
	if row == nil {
		check(codec.ErrMalformed)
	}
	return row
}

func (t *tree) top() []byte {
	if t.root == 0 {
		return t.inline
	}
	return t.load(t.root)
}

// visitor gets an element and returns false to end a walk.
type visitor func(e entry) bool

// walk visits the elements with from <= rank < to, and reports whether it reached the end. The range may exceed the tree.
func (t *tree) walk(from, to int, reverse bool, visit visitor) bool {
	from, to = max(from, 0), min(to, t.count)
	return from >= to || t.walkNode(t.top(), t.height, from, to, reverse, visit)
}

func (t *tree) walkNode(node []byte, height, from, to int, reverse bool, visit visitor) bool {
	if height == 0 && !reverse {
		return t.walkLeaf(node, from, to, visit)
	}
	// part visits the entry at the beginning of rest, whose first element has the given rank.
	part := func(rest []byte, rank int) bool {
		if height > 0 {
			c, _ := cutChild(rest)
			return t.walkNode(t.load(c.node), height-1, from-rank, to-rank, reverse, visit)
		}
		t.k.spend(elementWork)
		e, _ := cutElement(rest)
		return visit(e)
	}
	type position struct{ offset, rank int }
	later := make([]position, 0, 64)
	for rank, rest := 0, node; rank < to && len(rest) > 0; {
		c, at := child{count: 1}, rest
		if height > 0 {
			c, rest = cutChild(rest)
		} else {
			_, _, rest = cutEntry(rest)
		}
		switch {
		case rank+c.count <= from:
		case reverse:
			later = append(later, position{len(node) - len(at), rank})
		case !part(at, rank):
			return false
		}
		rank += c.count
	}
	for _, p := range slices.Backward(later) {
		if !part(node[p.offset:], p.rank) {
			return false
		}
	}
	return true
}

// walkLeaf is walkNode for the usual case, and decodes each element once.
func (t *tree) walkLeaf(node []byte, from, to int, visit visitor) bool {
	for rank := 0; rank < to && len(node) > 0; rank++ {
		key, value, rest := cutEntry(node)
		if rank >= from {
			t.k.spend(elementWork)
			if !visit(entry{key, value, isTagged(node)}) {
				return false
			}
		}
		node = rest
	}
	return true
}

// at returns the element of a rank that exists.
func (t *tree) at(rank int) (e entry) {
	t.walk(rank, rank+1, false, func(found entry) bool {
		e = found
		return false
	})
	return e
}

// collect appends the elements of a range to b.
func (t *tree) collect(b *batch, from, to int) {
	t.walk(from, to, false, func(e entry) bool {
		b.add(t.k, e)
		return true
	})
}

// splice replaces the elements with from <= rank < to by b. In a tree with keys, the caller keeps them ascending, and inserts
// only while the tree is inline or empty.
func (t *tree) splice(from, to int, b batch) {
	if from == to && b.count == 0 {
		return
	}
	t.k.changed = true
	node := t.edit(t.top(), t.height, from, to, b)
	t.count += b.count - (to - from)
	if !t.paged {
		t.inline = node
		return
	}
	t.setRoot(node)
}

// setRoot stores the changed root of a paged tree, which may be empty or too large, and adjusts the height.
func (t *tree) setRoot(node []byte) {
	t.k.ownID(&t.o.header)
	if t.count == 0 {
		t.k.delete(t.row(t.root))
		t.root, t.height = 0, 0
		return
	}
	for t.height > 0 {
		only, rest := cutChild(node)
		if len(rest) > 0 {
			break
		}
		t.k.delete(t.row(t.root))
		t.root, t.height, node = only.node, t.height-1, t.load(only.node)
	}
	for {
		parent := t.store(t.k.temp(16), child{node: t.root, count: t.count}, node, t.height)
		root, rest := cutChild(parent)
		if len(rest) == 0 {
			t.root = root.node
			return
		}
		t.root, t.height, node = 0, t.height+1, bytes.Clone(parent)
	}
}

// edit returns a node after splice, in which it may be empty or too large. It stores the changed nodes below it.
func (t *tree) edit(node []byte, height, from, to int, b batch) []byte {
	if height == 0 {
		rest := skipEntries(node, from)
		before, after := node[:len(node)-len(rest)], skipEntries(rest, to-from)
		if t.paged {
			return slices.Concat(before, b.entries, after)
		}
		return append(append(append(t.k.temp(len(before)+len(b.entries)+len(after)), before...), b.entries...), after...)
	}
	at := node // the first child to change
	c, rest := cutChild(at)
	for len(rest) > 0 && from >= c.count {
		from, to, at = from-c.count, to-c.count, rest
		c, rest = cutChild(at)
	}
	out := append(make([]byte, 0, len(node)+32), node[:len(node)-len(at)]...)
	for {
		end := min(to, c.count)
		to -= end
		c.count += b.count - (end - from)
		if c.count == 0 {
			t.drop(c.node, height-1)
		} else {
			edited := t.edit(t.load(c.node), height-1, from, end, b)
			if b.count == 0 && to == 0 && len(out) > 0 {
				edited, rest = t.merge(&c, edited, rest, height-1)
			}
			out = t.store(out, c, edited, height-1)
		}
		if to == 0 {
			return append(out, rest...)
		}
		from, b = 0, batch{}
		c, rest = cutChild(rest)
	}
}

// merge appends the next sibling to the node of c, if that is small and both fit in one. It returns the node and the remaining
// siblings. It is not called for a first child, which a queue is about to empty.
func (t *tree) merge(c *child, node, siblings []byte, height int) (merged, rest []byte) {
	if len(node) >= nodeBytes/4 || len(siblings) == 0 {
		return node, siblings
	}
	next, rest := cutChild(siblings)
	other := t.load(next.node)
	if len(node)+len(other) > nodeBytes {
		return node, siblings
	}
	if height > 0 {
		var first child
		first, other = cutChild(other)
		first.separator = next.separator
		node = first.appendTo(node)
	}
	t.k.delete(t.row(next.node))
	c.count += next.count
	return append(node, other...), rest
}

// store writes the node of c, split if it is too large, and appends the resulting children to parent. A number of 0 is a new row.
func (t *tree) store(parent []byte, c child, node []byte, height int) []byte {
	pieces := []piece{{c, node}}
	if len(node) > nodeBytes {
		pieces = split(node, height)
		pieces[0].separator, pieces[0].node = c.separator, c.node
	}
	for _, p := range pieces {
		if p.node == 0 {
			t.nodes++
			p.node = t.nodes
		}
		if len(p.entries) > max(wideBytes, t.o.widest) && t.k.Level >= feature.Level4 {
			t.o.widest = len(p.entries)
		}
		t.k.set(t.row(p.node), p.entries)
		parent = p.appendTo(parent)
	}
	return parent
}

// drop deletes a node and all below it.
func (t *tree) drop(number uint64, height int) {
	if height > 0 {
		for rest := t.load(number); len(rest) > 0; {
			var c child
			c, rest = cutChild(rest)
			t.drop(c.node, height-1)
		}
	}
	t.k.delete(t.row(number))
}

// spendOnLeaves spends the work of deleting the leaves of a range. It reads only inner nodes.
func (t *tree) spendOnLeaves(node []byte, height, from, to int) {
	for height > 0 && to > 0 && len(node) > 0 {
		var c child
		c, node = cutChild(node)
		if from < c.count {
			t.k.spend(writeWork)
			if height > 1 {
				t.spendOnLeaves(t.load(c.node), height-1, from, to)
			}
		}
		from, to = from-c.count, to-c.count
	}
}
