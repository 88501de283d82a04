package kv

import (
	"bytes"
	"encoding/binary"
	"sort"
)

// seek returns the number of elements below key, and the element with that key.
func (t *tree) seek(key []byte) (rank int, e entry, found bool) {
	node := t.top()
	for range t.height {
		c, rest := cutChild(node)
		for len(rest) > 0 {
			next, after := cutChild(rest)
			if bytes.Compare(next.separator, key) > 0 {
				break
			}
			rank, c, rest = rank+c.count, next, after
		}
		node = t.load(c.node)
	}
	below, e, found := seekInLeaf(node, key)
	return rank + below, e, found
}

func seekInLeaf(node, key []byte) (rank int, e entry, found bool) {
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

// A node can only be read from its start. After indexAfter lookups, a command notes where the entries of each inner node begin, and
// bisects them. indexesMax bounds that memory.
const indexAfter, indexesMax = 2, 256

// lookup is seek without the rank, for commands that search many keys. It reads the same rows, so its work is the same.
func (t *tree) lookup(key []byte) (e entry, found bool) {
	t.lookups++
	if t.lookups <= indexAfter || len(t.indexes) >= indexesMax {
		_, e, found = t.seek(key)
		return e, found
	}
	node := t.top()
	for range t.height {
		starts := t.indexOf(node)
		c, _ := cutChild(node[starts[sort.Search(len(starts)-1, func(i int) bool {
			separator, _, _ := cutEntry(node[starts[i+1]:])
			return bytes.Compare(separator, key) > 0
		})]:])
		node = t.load(c.node)
	}
	_, e, found = seekInLeaf(node, key)
	return e, found
}

// indexOf returns the offsets of an inner node's entries. Nodes are immutable, so one at the same address is the same node.
func (t *tree) indexOf(node []byte) []int32 {
	starts := t.indexes[&node[0]]
	if starts == nil {
		starts = make([]int32, 0, min(len(node), nodeBytes)/6)
		for rest := node; len(rest) > 0; _, _, rest = cutEntry(rest) {
			starts = append(starts, int32(len(node)-len(rest)))
		}
		if t.indexes == nil {
			t.indexes = map[*byte][]int32{}
		}
		t.indexes[&node[0]] = starts
	}
	return starts
}
