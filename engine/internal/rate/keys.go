package rate

import (
	"container/heap"
	"encoding/binary"
	"slices"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/internal/order"
)

// Keys holds a bucket for each message key, all under one limit. A key without a bucket has a full one. The set of buckets is replicated
// state, so every replica must call Expire at the same points of the log.
type Keys struct {
	limit   Limit
	buckets bucketHeap
	// sum is the sum of the buckets' hashes.
	sum uint64
	// unsaved holds the keys whose rows are out of date. cleared is set if all stored rows must be deleted.
	unsaved map[uint64]struct{}
	cleared bool
}

// Limit returns the limit of each key.
func (k *Keys) Limit() Limit { return k.limit }

// SetLimit changes the limit, in time linear in the number of buckets. The zero Limit drops them.
func (k *Keys) SetLimit(l Limit) {
	if !l.Enabled() {
		*k = Keys{cleared: k.cleared || k.limit.Enabled()}
		return
	}
	k.limit = l
	for i := range k.buckets.items {
		k.buckets.items[i].fullAt = l.fullAt(k.buckets.items[i].Bucket)
	}
	heap.Init(&k.buckets)
}

// Sum returns a checksum of the buckets, for the state hash.
func (k *Keys) Sum() uint64 { return k.sum }

// Available returns the number of deliveries that a key may have at now.
func (k *Keys) Available(key uint64, now int64) int { return k.limit.Available(k.bucket(key), now) }

// NextAt is Limit.NextAt for a key's bucket.
func (k *Keys) NextAt(key uint64) int64 { return k.limit.NextAt(k.bucket(key)) }

// Wait is Limit.Wait for a key's bucket.
func (k *Keys) Wait(key, n uint64, now int64) int64 { return k.limit.Wait(k.bucket(key), n, now) }

// FullIn returns how long after now every bucket is full, in time linear in their number.
func (k *Keys) FullIn(now int64) (wait int64) {
	for i := range k.buckets.items {
		wait = max(wait, k.buckets.items[i].fullAt-now)
	}
	return wait
}

// Take counts one delivery of a key. The limit must be enabled.
func (k *Keys) Take(key uint64, now int64) {
	k.Load(key, k.limit.Take(k.bucket(key), 1, now))
	k.markUnsaved(key)
}

// Load sets a key's bucket from its stored row. The limit must be enabled.
func (k *Keys) Load(key uint64, b Bucket) {
	h, item := &k.buckets, keyBucket{b, key, k.limit.fullAt(b)}
	k.sum += item.hash()
	if i, ok := h.index[key]; ok {
		k.sum -= h.items[i].hash()
		h.items[i] = item
		heap.Fix(h, int(i))
		return
	}
	heap.Push(h, item)
}

// Expire drops the bucket that has been full the longest and returns its key. It reports false if none is full at now.
func (k *Keys) Expire(now int64) (key uint64, ok bool) {
	if len(k.buckets.items) == 0 || k.buckets.items[0].fullAt > now {
		return 0, false
	}
	item := heap.Pop(&k.buckets).(keyBucket)
	k.sum -= item.hash()
	k.markUnsaved(item.key)
	return item.key, true
}

// Save reports the changes since its last call: first deleteAll if the buckets were dropped, then put for each changed key, in order.
// A key whose bucket has expired gets the zero Bucket.
func (k *Keys) Save(deleteAll func(), put func(key uint64, b Bucket)) {
	if k.cleared {
		deleteAll()
	}
	for _, key := range order.SortedKeys(k.unsaved) {
		put(key, k.bucket(key))
	}
	k.unsaved, k.cleared = nil, false
}

func (k *Keys) bucket(key uint64) Bucket {
	if i, ok := k.buckets.index[key]; ok {
		return k.buckets.items[i].Bucket
	}
	return Bucket{}
}

func (k *Keys) markUnsaved(key uint64) {
	if k.unsaved == nil {
		k.unsaved = make(map[uint64]struct{})
	}
	k.unsaved[key] = struct{}{}
}

type keyBucket struct {
	Bucket
	key    uint64
	fullAt int64
}

func (b keyBucket) hash() uint64 {
	var buf [32]byte
	return xxhash.Sum64(b.Append(binary.LittleEndian.AppendUint64(buf[:0], b.key)))
}

// bucketHeap is a min-heap of buckets by the time at which they are full, then by key. It has no stale items, so expiring n buckets takes
// the same bounded work on every replica.
type bucketHeap struct {
	items []keyBucket
	index map[uint64]int32 // the position of each key in items
}

func (h *bucketHeap) Len() int { return len(h.items) }

func (h *bucketHeap) Less(i, j int) bool {
	a, b := &h.items[i], &h.items[j]
	return a.fullAt < b.fullAt || a.fullAt == b.fullAt && a.key < b.key
}

func (h *bucketHeap) Swap(i, j int) {
	h.items[i], h.items[j] = h.items[j], h.items[i]
	h.index[h.items[i].key], h.index[h.items[j].key] = int32(i), int32(j)
}

func (h *bucketHeap) Push(v any) {
	if h.index == nil {
		h.index = make(map[uint64]int32)
	}
	item := v.(keyBucket)
	h.index[item.key] = int32(len(h.items))
	h.items = append(h.items, item)
}

func (h *bucketHeap) Pop() any {
	n := len(h.items) - 1
	item := h.items[n]
	h.items = h.items[:n]
	delete(h.index, item.key)
	if cap(h.items) > 16*n+1024 { // neither a slice nor a map shrinks by itself
		h.items, h.index = slices.Clone(h.items), make(map[uint64]int32, n)
		for i := range h.items {
			h.index[h.items[i].key] = int32(i)
		}
	}
	return item
}
