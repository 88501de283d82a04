package resp

import (
	"bytes"
	"fmt"
	"testing"
)

func TestBulkOfEachShortLength(t *testing.T) {
	for n := range 120 {
		for room := range n + 10 {
			b, p := Buffer{B: make([]byte, 0, room)}, bytes.Repeat([]byte("x"), n)
			b.Bulk(p)
			if string(b.B) != fmt.Sprintf("$%d\r\n%s\r\n", n, p) {
				t.Fatalf("%d bytes with room for %d: %q", n, room, b.B)
			}
		}
	}
}
