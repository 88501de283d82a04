package codec

import (
	"runtime"
	"slices"
	"sync/atomic"
)

// The runtime cannot preempt a goroutine inside copy or append, and a garbage collection that waits for one stops all others. Copying
// 256 MiB into pages that are not mapped yet can take seconds, which is enough for an election. Bytes whose size a client chooses are
// therefore copied with the functions of this file.

// pieceBytes is the most that is copied without yielding.
const pieceBytes = 1 << 20

// Append is append that can be preempted.
func Append[T ~string | ~[]byte](b []byte, s T) []byte {
	if len(b)+len(s) <= pieceBytes {
		return append(b, s...)
	}
	return appendPieces(Grow(b, len(s)), s)
}

func appendPieces[T ~string | ~[]byte](b []byte, s T) []byte {
	for len(s) > pieceBytes {
		b, s = append(b, s[:pieceBytes]...), s[pieceBytes:]
		runtime.Gosched()
	}
	return append(b, s...)
}

// Grow is slices.Grow that can be preempted. A large slice gets spare capacity, so that a short suffix does not move it again.
func Grow(b []byte, n int) []byte {
	if n <= cap(b)-len(b) {
		return b
	}
	return grow(b, n)
}

func grow(b []byte, n int) []byte {
	size := len(b) + n
	if size <= pieceBytes {
		return slices.Grow(b, n)
	}
	return copyInto(max(size+size/16, cap(b)+cap(b)/4), b)
}

func copyInto(capacity int, b []byte) []byte { return appendPieces(Make(capacity), b) }

var beforeLarge atomic.Pointer[func(bytes int)]

// BeforeLargeAllocation has f called before each large buffer is allocated. A server collects garbage there if memory is scarce.
func BeforeLargeAllocation(f func(bytes int)) { beforeLarge.Store(&f) }

// Make returns an empty buffer.
func Make(capacity int) []byte {
	if f := beforeLarge.Load(); f != nil && capacity > pieceBytes {
		(*f)(capacity)
	}
	return make([]byte, 0, capacity)
}

// Clone is bytes.Clone that can be preempted.
func Clone(b []byte) []byte {
	if len(b) <= pieceBytes {
		return slices.Clone(b)
	}
	return copyInto(len(b), b)
}
