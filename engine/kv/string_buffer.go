package kv

import (
	"encoding/binary"
	"maps"
	"slices"
)

// stringBuffer reads and changes parts of a string, at the cost of the chunks that it touches. It writes no row before save.
type stringBuffer struct {
	k    *Keyspace
	o    *object
	size int
	// whole is the contents of a string that is not in chunks. Otherwise they are in stored.
	whole  []byte
	stored blob
	// edited has the chunks that were changed, by number.
	edited map[int][]byte
	// last is the stored chunk that was read last, and lastAt its number plus one.
	last   []byte
	lastAt int
}

// bufferOf returns the buffer of a string. A missing key is empty.
func (k *Keyspace) bufferOf(o *object) *stringBuffer {
	k.editing = true
	s := &stringBuffer{k: k, o: o, size: stringLen(o)}
	if o.extended {
		s.stored = k.stringBlob(o)
	} else {
		s.whole = k.stringOf(o)
	}
	return s
}

func (k *Keyspace) openBuffer(key []byte) *stringBuffer { return k.bufferOf(k.openAs(key, KindString)) }

// chunk returns a chunk, which the caller must not change. Zeros at its end may be missing.
func (s *stringBuffer) chunk(i int) []byte {
	if c, found := s.edited[i]; found {
		return c
	}
	if i >= chunksOf(s.stored.size) {
		return chunkOf(s.whole, i)
	}
	if s.lastAt != i+1 {
		s.last, s.lastAt = s.k.get(s.stored.row(i)), i+1
	}
	return s.last
}

// read returns the bytes with from <= offset < to, which are valid until the next write. Past the end they are zero.
func (s *stringBuffer) read(from, to int) []byte {
	if s.edited == nil && to <= len(s.whole) {
		return s.whole[from:to]
	}
	return s.k.joinChunks(from, to, s.chunk)
}

// write replaces the bytes at an offset, and extends the string if needed.
func (s *stringBuffer) write(offset int, data []byte) {
	if s.edited == nil {
		s.edited = map[int][]byte{}
	}
	for s.size = max(s.size, offset+len(data)); len(data) > 0; {
		i, skip := offset/chunkBytes, offset%chunkBytes
		n := min(len(data), chunkBytes-skip)
		c, owned := s.edited[i]
		if !owned && n < chunkBytes {
			c = s.chunk(i)
		}
		if !owned || len(c) < skip+n {
			size := max(len(c), skip+n)
			if owned {
				size = min(max(size, 2*len(c)), chunkBytes) // room for further writes
			}
			if !owned || cap(c) < skip+n {
				s.k.spend(writeWork + size)
				c = append(make([]byte, 0, size), c...)
			}
			c = c[:max(len(c), skip+n)]
			s.edited[i] = c
		}
		copy(c[skip:], data[:n])
		offset, data = offset+n, data[n:]
	}
}

// save stores the string and its header. One that was stored whole moves to chunks if it is long.
func (s *stringBuffer) save() {
	k, o := s.k, s.o
	if !k.needsBlob(s.size) {
		k.putString(o, s.read(0, s.size), o.expiry)
		return
	}
	if !o.extended {
		o.id = 0 // save discards the row of level 3
		k.ownID(&o.header)
	}
	o.kind, o.extended, o.body = KindString, true, binary.AppendUvarint(nil, uint64(s.size))
	b := k.stringBlob(o)
	for i := range chunksOf(len(s.whole)) {
		if s.edited[i] == nil {
			k.set(b.row(i), slices.Clone(chunkOf(s.whole, i)))
		}
	}
	for _, i := range slices.Sorted(maps.Keys(s.edited)) {
		k.set(b.row(i), s.edited[i])
	}
	k.save(o)
}
