package kv

import (
	"bytes"
	"encoding/binary"
	"sort"
)

// A node can only be read from its start. A command that has searched an inner node indexAfter times decodes it, and then bisects
// it. It reads the same rows, so its work is the same. indexesMax bounds the memory at about 1 MiB.
const indexAfter, indexesMax = 4, 64

type nodeIndex struct {
	searches int
	children []rankedChild
}

// rankedChild is a child with the number of elements below its earlier siblings.
type rankedChild struct {
	separator []byte
	node      uint64
	rank      int
}

// seek returns the number of elements below key, and the element with that key.
func (t *tree) seek(key []byte) (rank int, e entry, found bool) {
	node := t.top()
	for range t.height {
		number, below := t.childFor(node, key)
		rank, node = rank+below, t.load(number)
	}
	for ; len(node) > 0; rank++ {
		other, value, rest := cutEntry(node)
		if !startsBelow(other, key) {
			if order := bytes.Compare(other, key); order == 0 {
				return rank, entry{other, value, isTagged(node)}, true
			} else if order > 0 {
				break
			}
		}
		node = rest
	}
	return rank, entry{}, false
}

// startsBelow reports whether the first bytes show that a is below b. Among hashes they mostly do, which saves a call.
func startsBelow(a, b []byte) bool {
	return len(a) >= 4 && len(b) >= 4 && binary.BigEndian.Uint32(a) < binary.BigEndian.Uint32(b)
}

// childFor returns the child of an inner node that may have key, and the number of elements in the children before it.
func (t *tree) childFor(node, key []byte) (number uint64, rank int) {
	if children := t.indexOf(node); children != nil {
		c := children[sort.Search(len(children)-1, func(i int) bool { return bytes.Compare(children[i+1].separator, key) > 0 })]
		return c.node, c.rank
	}
	c, rest := cutChild(node)
	for len(rest) > 0 {
		next, after := cutChild(rest)
		if bytes.Compare(next.separator, key) > 0 {
			break
		}
		rank, c, rest = rank+c.count, next, after
	}
	return c.node, rank
}

// indexOf returns the children of an inner node, or nil if it is not worth decoding yet. Nodes are immutable, so one at the same
// address is the same node.
func (t *tree) indexOf(node []byte) []rankedChild {
	if t.seeks++; t.seeks <= indexAfter || len(node) == 0 {
		return nil
	}
	if t.indexes == nil {
		t.indexes = make(map[*byte]nodeIndex)
	}
	index, known := t.indexes[&node[0]]
	if index.children != nil || !known && len(t.indexes) == indexesMax {
		return index.children
	}
	if index.searches++; index.searches == indexAfter {
		index.children = make([]rankedChild, 0, len(node)/8)
		for rest, rank := node, 0; len(rest) > 0; {
			var c child
			c, rest = cutChild(rest)
			index.children, rank = append(index.children, rankedChild{c.separator, c.node, rank}), rank+c.count
		}
	}
	t.indexes[&node[0]] = index
	return index.children
}
