package spill

// node is a frame with the width of its records. Its first word has their count in the low half and, in the high half,
// the number of unused words before them, so that removing the first record moves nothing.
type node struct {
	*frame
	width int
}

// A link ends each record of an inner node. It has the child's page in the low half, and its number of keys in the high half.
const oneKey = 1 << 32

func (n node) count() int    { return int(uint32(n.header)) }
func (n node) gap() int      { return int(n.header >> 32) }
func (n node) capacity() int { return (pageWords - 1) / n.width }
func (n node) full() bool    { return (n.count()+1)*n.width >= pageWords }

func (n node) records(from, to int) []uint64 {
	start := 1 + n.gap()
	return n.words[start+from*n.width : start+to*n.width]
}

func (n node) link(i int) *uint64 { return &n.words[n.gap()+(i+1)*n.width] }
func (n node) child(i int) pageID { return pageID(*n.link(i)) }

func (n node) resize(gap, count int) {
	n.header = uint64(gap)<<32 | uint64(count)
	n.words[0], n.dirty = n.header, true
}

// addKeys changes a child's number of keys.
func (n node) addKeys(i, keys int) {
	*n.link(i) += uint64(keys) * oneKey
	n.dirty = true
}

// keysBefore counts the keys below the first i records.
func (n node) keysBefore(i, level int) (keys int) {
	if level == 0 {
		return i
	}
	for child := range i {
		keys += int(*n.link(child) / oneKey)
	}
	return keys
}

func (n node) set(i int, key, value []uint64) {
	record := n.records(i, i+1)
	copy(record, key)
	if len(value) > 0 {
		copy(record[len(key):], value)
	}
	n.dirty = true
}

// grow appends undefined records.
func (n node) grow(by int) {
	gap, count := n.gap(), n.count()
	if gap+(count+by)*n.width >= pageWords {
		copy(n.words[1:], n.records(0, count))
		gap = 0
	}
	n.resize(gap, count+by)
}

func (n node) insert(i int, key, value []uint64) {
	count := n.count()
	n.grow(1)
	if i < count {
		copy(n.records(i+1, count+1), n.records(i, count))
	}
	n.set(i, key, value)
}

func (n node) remove(i int) {
	gap, count := n.gap(), n.count()
	if i < count/2 {
		copy(n.records(1, i+1), n.records(0, i))
		gap += n.width
	} else {
		copy(n.records(i, count), n.records(i+1, count))
	}
	n.resize(gap, count-1)
}

// moveTo appends the records from i on to another node, and removes them.
func (n node) moveTo(to node, i int) {
	had := to.count()
	to.grow(n.count() - i)
	copy(to.records(had, to.count()), n.records(i, n.count()))
	n.resize(n.gap(), i)
}

// search returns the first record from low on whose key is at least key, and whether it is equal. It tries hint and its neighbours first,
// because most operations are at an end of the tree or at the previous key.
func (n node) search(low, hint int, key []uint64) (int, bool) {
	all := n.words[1+n.gap():]
	for high, probes := n.count(), 0; low < high; probes++ {
		mid := int(uint(low+high) / 2)
		if probes < 4 {
			mid = min(max(hint, low), high-1)
		}
		at, i := mid*n.width, 0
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
