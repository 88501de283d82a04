// Package dedup has the data structures behind idempotency keys: a table for keys that are not stored yet, a Bloom filter for those
// that are, and the format of their rows. Keys are stored in buckets by expiry, and a bucket is deleted as a whole.
//
// A key with a deduplication window of [2^c, 2^(c+1)) seconds belongs to class c, whose buckets span 2^(c-1) seconds. A bucket therefore
// never holds two messages for one key: if an expired key is reused in the same class, it expires at least 2^c seconds later, in a later
// bucket.
package dedup

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"slices"

	"tercet.dev/tercet/internal/codec"
)

// Hash is 128 bits of SHA-256 over topic, deployment and key.
type Hash struct{ Hi, Lo uint64 }

// Bucket identifies the idempotency keys that have similar deduplication windows (one class) and expire in the same time interval.
type Bucket struct {
	Class uint64
	Epoch uint64
}

// Ref identifies the message that an idempotency key was first published with, and holds the key's expiry.
type Ref struct {
	Index  uint64
	Expiry int64
	Pos    uint32
	Kind   uint8
	Class  uint8 // the size class of the deduplication window; stored in the row's key, not its value
	// StreamID is the ID that XADD gave the message, so that a retry gets it after the entry has been
	// deleted. It is zero for other messages, and below feature level 5.
	StreamID [2]uint64
}

// Entry is an idempotency key's hash and the message that was first published with it.
type Entry struct {
	Hash Hash
	Ref  Ref
}

// rowBits is the number of hash bits that select a key's row within its bucket. With a million keys in a bucket, a row holds 61 keys and a
// successful lookup reads 1.6 KB.
const rowBits = 14

// RowsPerBucket bounds Hash.Row.
const RowsPerBucket = 1 << rowBits

// Row returns the number of the row that holds the key within its bucket.
func (h Hash) Row() uint64 { return h.Hi >> (64 - rowBits) }

// ClassMax is the highest size class of deduplication windows.
const ClassMax = 40

// Class returns the logarithmic size class of a deduplication window, which is given in milliseconds.
func Class(window int64) uint64 {
	s := uint64(max(window/1000, 1))
	return min(uint64(bits.Len64(s))-1, ClassMax)
}

// width returns the time span of the expiry times in one bucket of a window size class, in milliseconds.
func width(class uint64) uint64 { return 500 << class }

// bucketOf returns the expiry bucket of an idempotency key that expires at a cluster time.
func bucketOf(class uint64, expiry int64) Bucket {
	return Bucket{Class: class, Epoch: uint64(expiry) / width(class)}
}

// Over reports whether every key in the bucket has expired.
func (b Bucket) Over(now int64) bool { return (b.Epoch+1)*width(b.Class) <= uint64(now) }

// AppendRow encodes the idempotency keys at the given indexes as one merge operand, which Pebble appends to the stored row.
func AppendRow(b []byte, bucket Bucket, keys []Entry, indexes []uint32) []byte {
	version := byte(rowVersion)
	if slices.ContainsFunc(indexes, func(i uint32) bool { return keys[i].Ref.StreamID != [2]uint64{} }) {
		version = rowVersionWithIDs
	}
	b = append(b, version)
	b = binary.AppendUvarint(b, uint64(len(indexes)))
	for _, i := range indexes {
		k := &keys[i]
		b = binary.LittleEndian.AppendUint64(b, k.Hash.Hi)
		b = binary.LittleEndian.AppendUint64(b, k.Hash.Lo)
		b = append(b, k.Ref.Kind)
		b = binary.AppendUvarint(b, k.Ref.Index)
		b = binary.AppendUvarint(b, uint64(k.Ref.Pos))
		b = binary.AppendUvarint(b, uint64(k.Ref.Expiry)-bucket.Epoch*width(bucket.Class))
		if version == rowVersionWithIDs {
			b = binary.AppendUvarint(binary.AppendUvarint(b, k.Ref.StreamID[0]), k.Ref.StreamID[1])
		}
	}
	return b
}

// ParseRow visits the keys of a row until visit returns false. After a crash, a key may appear twice.
func ParseRow(row []byte, bucket Bucket, visit func(*Entry) bool) error {
	r := codec.Reader{Rest: row}
	from := bucket.Epoch * width(bucket.Class)
	for len(r.Rest) > 0 {
		v := r.Byte()
		if v != rowVersion && v != rowVersionWithIDs {
			return VersionError(v)
		}
		for range r.Count(20) {
			k := Entry{Hash: Hash{r.Uint64(), r.Uint64()}}
			k.Ref = Ref{Class: uint8(bucket.Class), Kind: r.Byte(), Index: r.Uvarint(), Pos: uint32(r.UpTo(1<<32 - 1)), Expiry: int64(from + r.UpTo(width(bucket.Class)-1))}
			if v == rowVersionWithIDs {
				k.Ref.StreamID = [2]uint64{r.Uvarint(), r.Uvarint()}
			}
			if r.Failed {
				return codec.ErrMalformed
			}
			if !visit(&k) {
				return nil
			}
		}
	}
	return r.Err()
}

const (
	rowVersion        = 2
	rowVersionWithIDs = 3 // each key is followed by its Ref.StreamID
)

// VersionError is the version of a row that this release cannot read.
type VersionError byte

// Error implements error.
func (v VersionError) Error() string { return fmt.Sprintf("dedup: unknown row version %d", byte(v)) }
