package kv

import (
	"bytes"
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/engine/feature"
)

// chunkBytes is the size of a blob's rows. It is part of the stored format.
const chunkBytes = 16 << 10

// A blob of up to deleteChunksMax chunks is deleted row by row, which frees the write buffer at once. A larger one is dropped.
const deleteChunksMax = 16

// blob is a long string, hash value or list element, in rows of chunkBytes. A row that is missing or short reads as zeros.
type blob struct {
	// prefix begins the keys of its rows. It has no spare capacity, so appending to it copies.
	prefix []byte
	size   int
}

// blobAt returns the blob with a number under an object ID.
func (k *Keyspace) blobAt(space []byte, id, number uint64, size int) blob {
	return blob{slices.Clip(binary.AppendUvarint(append(k.objectPrefix(space, id, 4), subChunk), number)), size}
}

func (k *Keyspace) needsBlob(size int) bool { return size > inlineBytes && k.Level >= feature.Level4 }

func chunksOf(size int) int { return (size + chunkBytes - 1) / chunkBytes }

// chunkOf returns a chunk of value, which is empty past its end.
func chunkOf(value []byte, i int) []byte {
	return value[min(i*chunkBytes, len(value)):min((i+1)*chunkBytes, len(value))]
}

func (b blob) row(chunk int) []byte { return binary.BigEndian.AppendUint16(b.prefix, uint16(chunk)) }

// joinChunks returns the bytes with from <= offset < to of a sequence of chunks. The result may refer to a chunk.
func (k *Keyspace) joinChunks(from, to int, chunk func(i int) []byte) []byte {
	var out []byte
	for at := from; at < to; {
		c, skip := chunk(at/chunkBytes), at%chunkBytes
		if at == from {
			if end := skip + to - from; end <= len(c) {
				return c[skip:end:end]
			}
			k.spend((to - from) / 8) // chunks that are missing cost little, but their zeros take memory
			k.allocate(to - from)
			out = make([]byte, to-from)
		}
		copy(out[at-from:], c[min(skip, len(c)):])
		at += chunkBytes - skip
	}
	return out
}

func (k *Keyspace) readBlob(b blob) []byte {
	return k.joinChunks(0, b.size, func(i int) []byte { return k.get(b.row(i)) })
}

// blobReply returns a blob as a reply. It reads nothing if that does not fit.
func (k *Keyspace) blobReply(b blob) Value {
	k.reserve(b.size)
	if !k.InChunks {
		return Bulk(k.readBlob(b))
	}
	reply := Value{Type: TypeChunks, Int: int64(b.size), Items: k.Arena.newValues(chunksOf(b.size))}
	for i := range chunksOf(b.size) {
		c, size := k.get(b.row(i)), min(chunkBytes, b.size-i*chunkBytes)
		if len(c) < size {
			k.spend(size)
			c = append(make([]byte, 0, size), c...)
		}
		reply.Items = append(reply.Items, Bulk(c[:size]))
	}
	return reply
}

func (k *Keyspace) writeBlob(b blob, value []byte) {
	for i := range chunksOf(len(value)) {
		k.set(b.row(i), bytes.Clone(chunkOf(value, i)))
	}
}

// readChunks returns the rows of a blob, for writeChunks.
func (k *Keyspace) readChunks(b blob) [][]byte {
	chunks := make([][]byte, chunksOf(b.size))
	for i := range chunks {
		chunks[i] = k.get(b.row(i))
	}
	return chunks
}

func (k *Keyspace) writeChunks(b blob, chunks [][]byte) {
	for i, c := range chunks {
		if c != nil {
			k.set(b.row(i), c)
		}
	}
}

// freeBlob deletes a blob, whose prefix is never used again.
func (k *Keyspace) freeBlob(b blob) {
	if chunksOf(b.size) > deleteChunksMax {
		k.drop(b.prefix)
		return
	}
	for i := range chunksOf(b.size) {
		k.delete(b.row(i))
	}
}

func freeWork(size int) int { return min(chunksOf(size), deleteChunksMax) * writeWork }
