package spill

import (
	"iter"
	"unsafe"
)

// Tree is an ordered map: a B+tree in the pages of a pool. K consists of unsigned 64-bit integers, which are compared in order.
// V has no pointers, and is empty or aligned like a uint64.
//
// The zero value is an empty tree, and needs its Pool before the first Put. Only Delete and Clear free pages.
type Tree[K, V any] struct {
	Pool *Pool
	t    tree
}

// Set is a Tree without values.
type Set[K any] = Tree[K, struct{}]

func words[T any](v *T) []uint64 {
	if unsafe.Sizeof(*v) == 0 {
		return nil
	}
	return unsafe.Slice((*uint64)(unsafe.Pointer(v)), unsafe.Sizeof(*v)/8)
}

func decode[K, V any](record []uint64) (k K, v V) {
	k = *(*K)(unsafe.Pointer(&record[0]))
	if unsafe.Sizeof(v) > 0 {
		v = *(*V)(unsafe.Pointer(&record[unsafe.Sizeof(k)/8]))
	}
	return k, v
}

// Time is a signed time in a form that sorts correctly in a key.
type Time uint64

// TimeOf converts a time.
func TimeOf(at int64) Time { return Time(at) ^ 1<<63 }

// Int is the inverse of TimeOf.
func (t Time) Int() int64 { return int64(t ^ 1<<63) }

// Len returns the number of keys.
func (t *Tree[K, V]) Len() int { return t.t.len }

// Get returns the value of a key.
func (t *Tree[K, V]) Get(k K) (v V, ok bool) {
	if t.t.len == 0 {
		return v, false
	}
	t.Pool.mu.Lock()
	defer t.Pool.unlock()
	c := cursor{tree: &t.t, pool: t.Pool}
	if ok = c.seek(words(&k)); ok {
		_, v = decode[K, V](c.record())
	}
	return v, ok
}

// Put sets the value of a key.
func (t *Tree[K, V]) Put(k K, v V) {
	t.Pool.mu.Lock()
	defer t.Pool.unlock()
	c := cursor{tree: &t.t, pool: t.Pool}
	c.put(words(&k), words(&v))
}

// PutAll puts n records. Rising keys at the end of the tree need no search. record must not use any container of the pool.
func (t *Tree[K, V]) PutAll(n int, record func(i int) (K, V)) {
	t.Pool.mu.Lock()
	defer t.Pool.unlock()
	c, last := cursor{tree: &t.t, pool: t.Pool}, false
	for i := range n {
		k, v := record(i)
		pushed := last && c.push(words(&k), words(&v))
		if !pushed {
			t.Pool.trim()
			last = c.put(words(&k), words(&v))
		}
	}
}

// Add is Put with the zero value.
func (t *Tree[K, V]) Add(k K) { t.Put(k, *new(V)) }

// Delete removes a key, and returns its value if it was present.
func (t *Tree[K, V]) Delete(k K) (v V, ok bool) {
	if t.t.len == 0 {
		return v, false
	}
	t.Pool.mu.Lock()
	defer t.Pool.unlock()
	c := cursor{tree: &t.t, pool: t.Pool}
	if !c.seek(words(&k)) {
		return v, false
	}
	_, v = decode[K, V](c.record())
	c.delete()
	return v, true
}

// Pop is Delete and After in one search.
func (t *Tree[K, V]) Pop(k K) (next K, ok bool) {
	if t.t.len == 0 {
		return next, false
	}
	t.Pool.mu.Lock()
	defer t.Pool.unlock()
	c := cursor{tree: &t.t, pool: t.Pool}
	present := c.seek(words(&k))
	after, by := c, 0
	if present {
		by = 1
	}
	ok = after.move(by)
	if ok {
		next, _ = decode[K, V](after.record())
	}
	if present {
		c.delete()
	}
	return next, ok
}

// Count returns the number of keys in [from, to), in logarithmic time.
func (t *Tree[K, V]) Count(from, to K) int {
	if t.t.len == 0 {
		return 0
	}
	t.Pool.mu.Lock()
	defer t.Pool.unlock()
	c := cursor{tree: &t.t, pool: t.Pool}
	return c.position(words(&to)) - c.position(words(&from))
}

// First returns the lowest key.
func (t *Tree[K, V]) First() (K, V, bool) { return t.Ceiling(*new(K)) }

// Ceiling returns the lowest key that is at least k.
func (t *Tree[K, V]) Ceiling(k K) (K, V, bool) { return t.near(k, 0, 0) }

// After returns the lowest key above k.
func (t *Tree[K, V]) After(k K) (K, V, bool) { return t.near(k, 1, 0) }

// Before returns the highest key below k.
func (t *Tree[K, V]) Before(k K) (K, V, bool) { return t.near(k, -1, -1) }

// near returns the record at a distance from the position of k, which depends on whether k is present.
func (t *Tree[K, V]) near(k K, present, absent int) (found K, v V, ok bool) {
	if t.t.len == 0 {
		return found, v, false
	}
	t.Pool.mu.Lock()
	defer t.Pool.unlock()
	c, by := cursor{tree: &t.t, pool: t.Pool}, absent
	if c.seek(words(&k)) {
		by = present
	}
	if ok = c.move(by); ok {
		found, v = decode[K, V](c.record())
	}
	return found, v, ok
}

// From iterates over the keys from k on. The loop may change the tree.
func (t *Tree[K, V]) From(k K) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		for k, v, ok := t.Ceiling(k); ok && yield(k, v); {
			k, v, ok = t.After(k)
		}
	}
}

// Scan visits the keys from k on until visit returns false. It is faster than From, but visit must not use any container of the pool.
func (t *Tree[K, V]) Scan(k K, visit func(K, V) bool) {
	if t.t.len == 0 {
		return
	}
	t.Pool.mu.Lock()
	defer t.Pool.unlock()
	c := cursor{tree: &t.t, pool: t.Pool}
	c.seek(words(&k))
	for by := 0; c.move(by); by = 1 {
		k, v := decode[K, V](c.record())
		if !visit(k, v) {
			return
		}
		if by > 0 && c.path[0].at == 0 { // a new leaf
			t.Pool.trim()
			c.seek(words(&k))
		}
	}
}

// Clear removes all keys. It reads none of its pages.
func (t *Tree[K, V]) Clear() {
	if t.t.len == 0 {
		return
	}
	t.Pool.mu.Lock()
	defer t.Pool.unlock()
	pages := t.t.owner
	t.t = tree{}
	t.Pool.freeAll(&pages)
}
