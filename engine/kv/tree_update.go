package kv

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"
	"sort"
)

// A paged tree with keys is changed in two steps: a command stages its edits, and update applies them in one pass. Each node is
// then written once, however many elements the command has.

// keyEdit sets or removes the element with a key.
type keyEdit struct {
	entry
	// prefix is the first bytes of the key, which decide most comparisons without a cache miss.
	prefix uint64
	remove bool
	// order is the edit's place among the staged ones.
	order int32
}

// allowEdits is allowSearches for a command that edits n elements. It spends in advance for the leaves, which it may all rewrite.
func (t *tree) allowEdits(n int) {
	t.k.spend(min(n, t.count, int(t.nodes)) * nodeBytes)
	t.k.work -= n * 2 * searchWork
	if t.paged || n > inlineElements {
		t.staged = t.k.newEdits(n)
	}
}

// stage adds an edit. The tree and its count do not show it until update.
func (t *tree) stage(e entry, remove bool) {
	var prefix [8]byte
	copy(prefix[:], e.key)
	t.staged = append(t.staged, keyEdit{e, binary.BigEndian.Uint64(prefix[:]), remove, int32(len(t.staged))})
}

// update applies the staged edits. Of those with the same key, the last counts. It writes nothing if they change nothing.
func (t *tree) update() {
	edits := t.staged
	t.staged = nil
	if len(edits) == 0 {
		return
	}
	slices.SortFunc(edits, func(a, b keyEdit) int {
		if a.prefix != b.prefix {
			return cmp.Compare(a.prefix, b.prefix)
		}
		return cmp.Or(bytes.Compare(a.key, b.key), int(b.order-a.order))
	})
	edits = slices.CompactFunc(edits, func(a, b keyEdit) bool { return a.prefix == b.prefix && bytes.Equal(a.key, b.key) })
	if node, added, changed := t.updateNode(t.top(), t.height, edits); changed {
		t.count += added
		t.setRoot(node)
	}
}

// updateNode returns a node after the edits, in which it may be empty or too large, and the change of its element count. It stores
// the changed nodes below it.
func (t *tree) updateNode(node []byte, height int, edits []keyEdit) (out []byte, added int, changed bool) {
	if height == 0 {
		return updateLeaf(node, edits)
	}
	out = make([]byte, 0, len(node)+32)
	for len(edits) > 0 {
		at := node
		_, _, rest := cutEntry(at)
		for len(rest) > 0 {
			separator, _, after := cutEntry(rest)
			if bytes.Compare(separator, edits[0].key) > 0 {
				break
			}
			at, rest = rest, after
		}
		out = append(out, node[:len(node)-len(at)]...)
		n := len(edits)
		if len(rest) > 0 {
			separator, _, _ := cutEntry(rest)
			n = sort.Search(n, func(i int) bool { return bytes.Compare(edits[i].key, separator) >= 0 })
		}
		c, _ := cutChild(at)
		edited, delta, differs := t.updateNode(t.load(c.node), height-1, edits[:n])
		node, edits, added, changed = rest, edits[n:], added+delta, changed || differs
		switch c.count += delta; {
		case !differs:
			out = c.appendTo(out)
		case c.count == 0:
			t.k.delete(t.row(c.node))
		default:
			if delta < 0 && len(edits) == 0 && len(out) > 0 {
				edited, node = t.merge(&c, edited, node, height-1)
			}
			out = t.store(out, c, edited, height-1)
		}
	}
	return append(out, node...), added, changed
}

func updateLeaf(node []byte, edits []keyEdit) (out []byte, added int, changed bool) {
	size := len(node)
	for _, e := range edits {
		size += e.maxSize() * btoi(!e.remove)
	}
	out = make([]byte, 0, size)
	for _, e := range edits {
		var old, after []byte
		at, order := node, -1
		for len(at) > 0 {
			var key []byte
			key, old, after = cutEntry(at)
			order = bytes.Compare(key, e.key)
			if order >= 0 {
				break
			}
			at = after
		}
		out, node = append(out, node[:len(node)-len(at)]...), at
		found := order == 0
		if found {
			node = after
		}
		if !e.remove {
			out = e.appendTo(out)
		}
		added += btoi(!e.remove) - btoi(found)
		changed = changed || found == e.remove || found && (e.tagged != isTagged(at) || !bytes.Equal(old, e.value))
	}
	out = append(out, node...)
	if cap(out) > 2*len(out)+nodeBytes {
		out = bytes.Clone(out) // the write buffer counts only the length
	}
	return out, added, changed
}
