package spill

// tree is the untyped part of a Tree. A node is a count and that many records in key order, and is never empty. A leaf's records are a key
// and a value. An inner node's are a key and the child for the keys from there on, and its first key is ignored.
type tree struct {
	len                  int
	root                 pageID
	top                  uint8 // the root's level; leaves have level 0
	keyWords, valueWords uint8
	// hints holds where the last search ended on each level. The pool's lock guards it.
	hints [levelsMax]uint16
}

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

// node is a frame with the width of its records.
type node struct {
	*frame
	width int
}

func (n node) count() int                    { return int(n.words[0]) }
func (n node) capacity() int                 { return (pageWords - 1) / n.width }
func (n node) records(from, to int) []uint64 { return n.words[1+from*n.width : 1+to*n.width] }
func (n node) child(i int) pageID            { return pageID(n.words[(i+1)*n.width]) }
func (n node) resize(count int)              { n.words[0], n.dirty = uint64(count), true }

func (n node) set(i int, key, value []uint64) {
	record := n.records(i, i+1)
	copy(record[copy(record, key):], value)
	n.dirty = true
}

func (n node) insert(i int, key, value []uint64) {
	copy(n.records(i+1, n.count()+1), n.records(i, n.count()))
	n.resize(n.count() + 1)
	n.set(i, key, value)
}

func (n node) remove(i int) {
	copy(n.records(i, n.count()), n.records(i+1, n.count()))
	n.resize(n.count() - 1)
}

// moveTo appends the records from i on to another node, and removes them.
func (n node) moveTo(to node, i int) {
	count := to.count() + n.count() - i
	copy(to.records(to.count(), count), n.records(i, n.count()))
	to.resize(count)
	n.resize(i)
}

// search returns the first record from low on whose key is at least key, and whether it is equal. It tries hint and a neighbour first,
// because most operations are at an end of the tree or at the previous key.
func (n node) search(low, hint int, key []uint64) (int, bool) {
	all := &n.words
	for high, probes := n.count(), 0; low < high; probes++ {
		mid := int(uint(low+high) / 2)
		if probes < 2 {
			mid = min(max(hint, low), high-1)
		}
		at, i := 1+mid*n.width, 0
		for i < len(key) && all[at+i] == key[i] {
			i++
		}
		switch {
		case i == len(key):
			return mid, true
		case all[at+i] < key[i]:
			low = mid + 1
		default:
			high = mid
		}
	}
	return low, false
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
	n := node{c.pool.allocate(), c.width(level)}
	n.resize(0)
	return n
}

func (c *cursor) record() []uint64 { return c.node(0).records(c.path[0].at, c.path[0].at+1) }

// seek moves to a key, or to where it would be inserted, and reports whether it is present.
func (c *cursor) seek(key []uint64) bool {
	for level, id := int(c.top), c.root; ; level-- {
		n := c.load(id, level)
		at, found := n.search(min(level, 1), int(c.hints[level]), key)
		if c.hints[level] = uint16(at); level > 0 && !found {
			at--
		}
		if c.path[level].frame, c.path[level].at = n.frame, at; level == 0 {
			return found
		}
		id = n.child(at)
	}
}

// move advances by -1, 0 or 1 records, and reports whether there is a record.
func (c *cursor) move(by int) bool {
	level := 0
	for c.path[0].at += by; c.path[level].at < 0 || c.path[level].at >= c.node(level).count(); {
		if level++; level > int(c.top) {
			return false
		}
		c.path[level].at += by | 1 // 0 continues forwards
	}
	for ; level > 0; level-- {
		n := c.load(c.node(level).child(c.path[level].at), level-1)
		if c.path[level-1].frame, c.path[level-1].at = n.frame, 0; by < 0 {
			c.path[level-1].at = n.count() - 1
		}
	}
	return true
}

func (c *cursor) put(key, value []uint64) {
	if c.len == 0 {
		c.keyWords, c.valueWords = uint8(len(key)), uint8(len(value))
		c.root = c.newNode(0).id
	}
	if c.seek(key) {
		c.node(0).set(c.path[0].at, key, value)
		return
	}
	c.len++
	c.insert(0, c.path[0].at, key, value)
}

func (c *cursor) insert(level, at int, key, value []uint64) {
	n := c.node(level)
	if n.count() < n.capacity() {
		n.insert(at, key, value)
		return
	}
	right, keep := c.newNode(level), n.count()/2
	if level == 0 && at == n.count() {
		keep = at - at/16 // rising keys leave nearly full leaves
	}
	if n.moveTo(right, keep); at < keep {
		n.insert(at, key, value)
	} else {
		right.insert(at-keep, key, value)
	}
	separator := right.records(0, 1)[:c.keyWords]
	if level == int(c.top) {
		root := c.newNode(level + 1)
		root.insert(0, separator, []uint64{uint64(n.id)})
		c.root, c.top = root.id, c.top+1
		c.path[level+1].frame, c.path[level+1].at = root.frame, 0
	}
	c.insert(level+1, c.path[level+1].at+1, separator, []uint64{uint64(right.id)})
}

// delete removes the current record.
func (c *cursor) delete() {
	c.len--
	c.node(0).remove(c.path[0].at)
	c.mergeLeaf()
	for level := 0; c.node(level).count() == 0; level++ {
		if c.pool.free(c.path[level].id); level == int(c.top) {
			*c.tree = tree{}
			return
		}
		c.node(level + 1).remove(c.path[level+1].at)
	}
	for root := c.node(int(c.top)); c.top > 0 && root.count() == 1; root = c.load(c.root, int(c.top)) {
		c.root, c.top = root.child(0), c.top-1
		c.pool.free(root.id)
	}
}

// mergeLeaf empties a sparse leaf into its left sibling if that has room, so that scattered survivors do not keep a page each.
func (c *cursor) mergeLeaf() {
	n := c.node(0)
	if c.top == 0 || c.path[1].at == 0 || n.count() == 0 || n.count() > n.capacity()/8 {
		return
	}
	if left := c.load(c.node(1).child(c.path[1].at-1), 0); left.count()+n.count() <= n.capacity()*3/4 {
		n.moveTo(left, 0)
	}
}

func (c *cursor) freeAll(id pageID, level int) {
	if level > 0 {
		n := c.load(id, level)
		for i := range n.count() {
			c.freeAll(n.child(i), level-1)
		}
	}
	c.pool.free(id)
}
