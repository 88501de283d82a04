package spill

import "slices"

// tree is the untyped part of a Tree. A node is a count and that many records in key order, and is never empty. A leaf's records are a key
// and a value. An inner node's are a key and the child for the keys from there on, and its first key is ignored.
type tree struct {
	len                  int
	root                 pageID
	top                  uint8 // the root's level; leaves have level 0
	keyWords, valueWords uint8
	// hints holds where the last search ended on each level. The pool's lock guards it.
	hints [hintLevels]uint16
	owner owner
}

// hintLevels is the number of levels, from the leaves up, whose searches have hints.
const hintLevels = 3

// A keyHint holds where the last search for a hash ended in some tree. Hashes are used in no order, but the same ones recur.
type keyHint struct {
	tag   uint16
	hints [hintLevels]uint16
}

// keyHintBits is log2 of the number of a pool's key hints.
const keyHintBits = 13

// largeTree is the number of keys from which a tree reserves extents.
const largeTree = 4096

// levelsMax is enough for all page IDs with keys of up to 8 words.
const levelsMax = 8

// cursor is a position in a tree during one operation.
type cursor struct {
	*tree
	pool *Pool
	path [levelsMax]struct {
		*frame
		at int
	}
}

func (c *cursor) width(level int) int {
	if level == 0 {
		return int(c.keyWords + c.valueWords)
	}
	return int(c.keyWords) + 1
}

func (c *cursor) node(level int) node { return node{c.path[level].frame, c.width(level)} }

func (c *cursor) load(id pageID, level int) node { return node{c.pool.get(id), c.width(level)} }

func (c *cursor) newNode(level int) node {
	n := node{c.pool.allocate(&c.owner, c.len >= largeTree), c.width(level)}
	n.resize(0, 0)
	return n
}

func (c *cursor) record() []uint64 { return c.node(0).records(c.path[0].at, c.path[0].at+1) }

// seek moves to a key, or to where it would be inserted, and reports whether it is present.
func (c *cursor) seek(key []uint64) bool {
	var remembered *keyHint
	if key[0] >= 1<<48 && c.top > 0 { // not an offset
		h := (key[0] + uint64(c.root)) * 0x9e3779b97f4a7c15
		remembered = &c.pool.keyHints[h>>(64-keyHintBits)]
		if remembered.tag == uint16(h>>32) {
			c.hints = remembered.hints
		}
		remembered.tag = uint16(h >> 32)
	}
	id := c.root
	for level := int(c.top); level > 0; level-- {
		n, hint := node{c.pool.get(id), len(key) + 1}, &c.hints[min(level, hintLevels-1)]
		at, found := n.search(1, int(*hint), key)
		*hint = uint16(at)
		if !found {
			at--
		}
		c.path[level].frame, c.path[level].at, id = n.frame, at, n.child(at)
	}
	leaf := c.load(id, 0)
	at, found := leaf.search(0, int(c.hints[0]), key)
	c.path[0].frame, c.path[0].at, c.hints[0] = leaf.frame, at, uint16(at)
	if remembered != nil {
		remembered.hints = c.hints
	}
	return found
}

// move advances by -1, 0 or 1 records, and reports whether there is a record.
func (c *cursor) move(by int) bool {
	level := 0
	for c.path[0].at += by; c.path[level].at < 0 || c.path[level].at >= c.node(level).count(); {
		level++
		if level > int(c.top) {
			return false
		}
		c.path[level].at += by | 1 // 0 continues forwards
	}
	for ; level > 0; level-- {
		n := c.load(c.node(level).child(c.path[level].at), level-1)
		c.path[level-1].frame, c.path[level-1].at = n.frame, 0
		if by < 0 {
			c.path[level-1].at = n.count() - 1
		}
	}
	return true
}

// position returns the number of keys below a given one.
func (c *cursor) position(key []uint64) (keys int) {
	c.seek(key)
	for level := range int(c.top) + 1 {
		keys += c.node(level).keysBefore(c.path[level].at, level)
	}
	return keys
}

// addKeys changes the counts above the current leaf.
func (c *cursor) addKeys(keys int) {
	c.len += keys
	for level := 1; level <= int(c.top); level++ {
		c.node(level).addKeys(c.path[level].at, keys)
	}
}

// put sets a key's value, and reports whether the cursor is now on the tree's last record.
func (c *cursor) put(key, value []uint64) (last bool) {
	if c.len == 0 {
		c.keyWords, c.valueWords = uint8(len(key)), uint8(len(value))
		c.root = c.newNode(0).id
	}
	if c.seek(key) {
		c.node(0).set(c.path[0].at, key, value)
		return false
	}
	last = c.path[0].at == c.node(0).count() && !c.node(0).full()
	for level := 1; last && level <= int(c.top); level++ {
		last = c.path[level].at == c.node(level).count()-1
	}
	c.addKeys(1)
	c.insert(0, c.path[0].at, key, value)
	return last
}

// push appends a record to the tree's last leaf, on which the cursor must be. It reports false if the record does not belong or fit there.
func (c *cursor) push(key, value []uint64) bool {
	n := c.node(0)
	count := n.count()
	if n.full() || slices.Compare(n.records(count-1, count)[:len(key)], key) >= 0 {
		return false
	}
	c.addKeys(1)
	n.insert(count, key, value)
	c.pool.work.Visits++
	return true
}

func (c *cursor) insert(level, at int, key, value []uint64) {
	n := c.node(level)
	if !n.full() {
		n.insert(at, key, value)
		return
	}
	right, keep := c.newNode(level), n.count()/2
	if level == 0 && at == n.count() {
		keep = at - at/16 // rising keys leave nearly full leaves
	}
	n.moveTo(right, keep)
	if at < keep {
		n.insert(at, key, value)
	} else {
		right.insert(at-keep, key, value)
	}
	separator := right.records(0, 1)[:c.keyWords]
	if level == int(c.top) {
		root := c.newNode(level + 1)
		root.insert(0, separator, []uint64{uint64(n.id) + uint64(c.len)*oneKey})
		c.root, c.top = root.id, c.top+1
		c.path[level+1].frame, c.path[level+1].at = root.frame, 0
	}
	moved := right.keysBefore(right.count(), level)
	c.node(level+1).addKeys(c.path[level+1].at, -moved)
	c.insert(level+1, c.path[level+1].at+1, separator, []uint64{uint64(right.id) + uint64(moved)*oneKey})
}

// delete removes the current record.
func (c *cursor) delete() {
	c.addKeys(-1)
	c.node(0).remove(c.path[0].at)
	c.mergeLeaf()
	if c.node(0).count() == 0 {
		c.freeLeaf()
		c.pool.shrinkFile()
	}
}

// freeLeaf frees the current leaf, which is empty, and the inner nodes that become unnecessary.
func (c *cursor) freeLeaf() {
	for level := 0; c.node(level).count() == 0; level++ {
		c.pool.free(&c.owner, c.path[level].id)
		if level == int(c.top) {
			*c.tree = tree{}
			return
		}
		c.node(level + 1).remove(c.path[level+1].at)
	}
	for root := c.node(int(c.top)); c.top > 0 && root.count() == 1; root = c.load(c.root, int(c.top)) {
		c.root, c.top = root.child(0), c.top-1
		c.pool.free(&c.owner, root.id)
	}
}

// mergeLeaf empties a sparse leaf into its left sibling if that has room, so that scattered survivors do not keep a page each.
func (c *cursor) mergeLeaf() {
	n := c.node(0)
	if c.top == 0 || c.path[1].at == 0 || n.count() == 0 || n.count()*n.width > pageWords/8 {
		return
	}
	if left := c.load(c.node(1).child(c.path[1].at-1), 0); left.count()+n.count() <= n.capacity()*3/4 {
		c.node(1).addKeys(c.path[1].at-1, n.count())
		n.moveTo(left, 0)
	}
}
