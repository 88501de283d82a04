package codec

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

func TestCopiesInPieces(t *testing.T) {
	data := make([]byte, 5*pieceBytes)
	rand.NewChaCha8([32]byte{}).Read(data)
	sizes := []int{0, 1, pieceBytes - 1, pieceBytes, pieceBytes + 1, 2 * pieceBytes, 2*pieceBytes + 7}
	for _, n := range sizes {
		head := Clone(data[:n])
		if head == nil || !bytes.Equal(head, data[:n]) || n > 0 && &head[0] == &data[0] {
			t.Errorf("Clone of %d bytes is not a copy", n)
		}
		for _, more := range sizes {
			if !bytes.Equal(Append(head[:n:n], data[n:n+more]), data[:n+more]) {
				t.Errorf("Append of %d bytes to %d differs", more, n)
			}
			if b := Grow(head, more); cap(b)-n < more || !bytes.Equal(b, head) {
				t.Errorf("Grow of %d bytes by %d has the capacity %d, or differs", n, more, cap(b))
			}
		}
	}
	if Clone(nil) != nil {
		t.Error("Clone of nil is not nil")
	}
}
