package render

import (
	"strings"
	"testing"
)

func TestGrowReplyKeepsContents(t *testing.T) {
	for _, pooled := range []int{IdleBytesMax, 2 * IdleBytesMax, 3 * IdleBytesMax, 16 * IdleBytesMax} {
		Recycle([]byte(strings.Repeat("x", pooled)))
		const n = 2 * IdleBytesMax
		b := Grow([]byte("head"), n)
		if room := cap(b) - len(b); string(b) != "head" || room < n || room > 2*n {
			t.Errorf("after recycling %d bytes: %.20q with room for %d", pooled, b, room)
		}
	}
}
