package render

import (
	"slices"
	"sync"
)

// IdleBytesMax bounds the reply buffer that an idle connection keeps.
const IdleBytesMax = 16 << 10

// pooledBytesMax bounds the reply buffers that are reused.
const pooledBytesMax = 2 << 20

// largeBuffers holds reply buffers that are too large for an idle connection to keep.
var largeBuffers sync.Pool

// Grow is slices.Grow that reuses a buffer for a large reply.
func Grow(b []byte, n int) []byte {
	if need := len(b) + n; need > IdleBytesMax && need > cap(b) {
		if pooled, _ := largeBuffers.Get().(*[]byte); pooled != nil && need <= cap(*pooled) && need > cap(*pooled)/2 {
			return append((*pooled)[:0], b...)
		}
	}
	return slices.Grow(b, n)
}

// Recycle offers a buffer to Grow.
func Recycle(b []byte) {
	if cap(b) <= pooledBytesMax {
		largeBuffers.Put(&b)
	}
}
