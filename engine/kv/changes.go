package kv

import (
	"encoding/binary"
	"hash/maphash"
	"sort"
	"strings"
)

// changeTable holds the changed rows of an Overlay, numbered in insertion order. A hash index serves
// lookups. For iteration, an incremental merge sort keeps the numbers in a few sorted runs, which
// costs far fewer cache misses than a tree. Reads change nothing.
type changeTable struct {
	len int
	// pages has pageRows changes in each element but the last.
	pages [][]change
	// index uses linear probing. A slot is the low half of a key's hash, and the change's number plus 1.
	index []uint64
	// runs has one sorted run of runRows in each element but the last. That has one for each bit of its
	// length, the longest first.
	runs    [][]sortKey
	merging []sortKey
	// keys is the block to which new keys are copied.
	keys strings.Builder
}

const (
	pageRows = 1 << 10
	// runRows bounds the work of one insertion.
	runRows       = 1 << 15
	keyBlockBytes = 16 << 10
)

type change struct {
	key string
	// value is nil for a deleted row.
	value []byte
	// marks is Overlay.marks as of the last write.
	marks uint64
	// undo is the row's position in Overlay.undo, if it is there.
	undo int
}

// sortKey repeats the first bytes of a change's key, so that most comparisons need not load the rest.
type sortKey struct {
	head uint64
	n    int
}

// indexSeed keeps clients from choosing colliding keys. No result depends on it.
var indexSeed = maphash.MakeSeed()

func (t *changeTable) at(n int) *change { return &t.pages[uint(n)/pageRows][uint(n)%pageRows] }

// find returns the number of a row's change, or -1.
func (t *changeTable) find(key []byte) int {
	if t.len == 0 {
		return -1
	}
	hash, mask := uint32(maphash.Bytes(indexSeed, key)), uint32(len(t.index)-1)
	for i := hash; t.index[i&mask] != 0; i++ {
		slot := t.index[i&mask]
		if n := int(uint32(slot)) - 1; uint32(slot>>32) == hash && t.at(n).key == string(key) {
			return n
		}
	}
	return -1
}

// add inserts a change for a row that has none, and returns its number.
func (t *changeTable) add(key []byte) int {
	if size := t.keys.Cap(); len(key) > size-t.keys.Len() {
		t.keys.Reset()
		t.keys.Grow(max(len(key), min(2*size+128, keyBlockBytes)))
	}
	t.keys.Write(key)
	t.pages = appendPaged(t.pages, change{key: t.keys.String()[t.keys.Len()-len(key):]}, pageRows)
	t.link()
	return t.len - 1
}

// appendPaged appends to a list in pages of a fixed size. Only the first page grows by copying.
func appendPaged[T any](pages [][]T, v T, size int) [][]T {
	if len(pages) == 0 {
		pages = append(pages, make([]T, 0, 8))
	} else if len(pages[len(pages)-1]) == size {
		pages = append(pages, make([]T, 0, size))
	}
	pages[len(pages)-1] = append(pages[len(pages)-1], v)
	return pages
}

// link adds the next change of pages to the index and the runs.
func (t *changeTable) link() {
	if old := t.index; 2*t.len >= len(old) {
		t.index = make([]uint64, max(16, 2*len(old)))
		for _, slot := range old {
			if slot != 0 {
				t.place(slot)
			}
		}
	}
	key := t.at(t.len).key
	t.runs = appendPaged(t.runs, sortKey{headOf(key), t.len}, runRows)
	t.len++
	t.place(maphash.String(indexSeed, key)<<32 | uint64(t.len))
	last := t.runs[len(t.runs)-1]
	for size := 1; len(last)&size == 0; size *= 2 {
		t.mergeHalves(last[len(last)-2*size:])
	}
}

func (t *changeTable) place(slot uint64) {
	i, mask := slot>>32, uint64(len(t.index)-1)
	for t.index[i&mask] != 0 {
		i++
	}
	t.index[i&mask] = slot
}

func headOf[K string | []byte](key K) uint64 {
	var head [8]byte
	copy(head[:], key)
	return binary.BigEndian.Uint64(head[:])
}

func (t *changeTable) less(a, b sortKey) bool {
	if a.head != b.head {
		return a.head < b.head
	}
	return t.at(a.n).key < t.at(b.n).key
}

func (t *changeTable) mergeHalves(run []sortKey) {
	right := len(run) / 2
	if t.less(run[right-1], run[right]) {
		return
	}
	t.merging = append(t.merging[:0], run[:right]...)
	for i, left := range t.merging {
		for ; right < len(run) && t.less(run[right], left); right++ {
			run[i+right-len(run)/2] = run[right]
		}
		run[i+right-len(run)/2] = left
	}
}

// truncate removes all but the first n changes. It keeps the memory of a small table.
func (t *changeTable) truncate(n int) {
	if n == t.len {
		return
	}
	last := n / pageRows
	clear(t.pages[last+1:])
	clear(t.pages[last][n%pageRows:])
	clear(t.index)
	t.pages = append(t.pages[:last], t.pages[last][:n%pageRows])
	t.runs, t.len = append(t.runs[:0], t.runs[0][:0]), 0
	for range n {
		t.link()
	}
}

// runHeap iterates over changes in key order. It is a min-heap of what remains of each run.
type runHeap [][]sortKey

// seek appends to an empty heap the changes whose keys are not below from.
func (t *changeTable) seek(h runHeap, from []byte) runHeap {
	head := headOf(from)
	for _, rest := range t.runs {
		for len(rest) > 0 {
			start := len(rest) & (len(rest) - 1)
			run := rest[start:]
			first := sort.Search(len(run), func(i int) bool {
				return run[i].head > head || run[i].head == head && t.at(run[i].n).key >= string(from)
			})
			rest = rest[:start]
			if first < len(run) {
				h = append(h, run[first:])
			}
		}
	}
	for i := len(h)/2 - 1; i >= 0; i-- {
		t.siftDown(h, i)
	}
	return h
}

// first returns the number of the lowest change.
func (h runHeap) first() int { return h[0][0].n }

// next removes the lowest change.
func (t *changeTable) next(h runHeap) runHeap {
	h[0] = h[0][1:]
	if len(h[0]) == 0 {
		h[0], h = h[len(h)-1], h[:len(h)-1]
	}
	t.siftDown(h, 0)
	return h
}

func (t *changeTable) siftDown(h runHeap, i int) {
	for child := 2*i + 1; child < len(h); i, child = child, 2*child+1 {
		if child+1 < len(h) && t.less(h[child+1][0], h[child][0]) {
			child++
		}
		if t.less(h[i][0], h[child][0]) {
			return
		}
		h[i], h[child] = h[child], h[i]
	}
}
