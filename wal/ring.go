package wal

// cachedEntry is an entry kept in memory, by reference to the caller's bytes.
type cachedEntry struct {
	Entry
	lsn LSN
}

func (r *cachedEntry) bytes() int64 { return int64(len(r.Data)+len(r.Extensions)) + recentOverhead }

// recentOverhead is the approximate memory overhead of one cached entry, in bytes.
const recentOverhead = 160

// fifo is a slice-backed queue that can be trimmed at both ends. It compacts the slice only occasionally.
type fifo[T any] struct {
	items []T
	head  int
}

func (f *fifo[T]) len() int { return len(f.items) - f.head }

func (f *fifo[T]) at(i int) *T { return &f.items[f.head+i] }

func (f *fifo[T]) push(v T) { f.items = append(f.items, v) }

func (f *fifo[T]) dropFront(n int) {
	clear(f.items[f.head : f.head+n])
	f.head += n
	if f.head == len(f.items) {
		f.items, f.head = f.items[:0], 0
	} else if f.head > 64 && f.head > len(f.items)/2 {
		kept := copy(f.items, f.items[f.head:])
		clear(f.items[kept:])
		f.items, f.head = f.items[:kept], 0
	}
}

// cutBack keeps only the first n items.
func (f *fifo[T]) cutBack(n int) {
	clear(f.items[f.head+n:])
	f.items = f.items[:f.head+n]
}

// ringRef refers to an entry in the cache of recent entries. The cache's eviction queue holds these references in append order across all
// shards. A reference is stale if its shard's oldest cached entry has a different LSN.
type ringRef struct {
	shard *Shard
	lsn   LSN
}

// ring bounds the total size of the recent entries that all shards cache in memory. Guarded by WAL.mu.
type ring struct {
	refs  fifo[ringRef]
	bytes int64
	max   int64
}

// evict drops the oldest cached entries until their total size is within the limit. Entries that are not durable stay, because they cannot
// be read from disk. Called with WAL.mu and without any Shard.mu.
func (r *ring) evict(durable LSN) {
	n := 0
	for n < r.refs.len() {
		ref := r.refs.at(n)
		sh := ref.shard
		sh.mu.Lock()
		stale := sh.recent.len() == 0 || sh.recent.at(0).lsn != ref.lsn
		if !stale {
			if r.bytes <= r.max || ref.lsn > durable {
				sh.mu.Unlock()
				break
			}
			r.bytes -= sh.recent.at(0).bytes()
			sh.recent.dropFront(1)
			sh.recentFirst++
		}
		sh.mu.Unlock()
		n++
	}
	if n > 0 {
		r.refs.dropFront(n)
	}
}
