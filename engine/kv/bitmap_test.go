package kv

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

// The lengths cover whole words, the bytes after them, and the rest of the longer operand.
func TestCombineBits(t *testing.T) {
	source := rand.NewChaCha8([32]byte{})
	for op, combine := range map[string]func(a, b byte) byte{
		"and": func(a, b byte) byte { return a & b },
		"or":  func(a, b byte) byte { return a | b },
		"xor": func(a, b byte) byte { return a ^ b },
	} {
		const most = 20
		for lengths := range most * most {
			a, b := make([]byte, lengths/most, most), make([]byte, lengths%most, most)
			_, _ = source.Read(a)
			_, _ = source.Read(b)
			want := make([]byte, most)
			for i := range want {
				want[i] = combine(a[:most][i], b[:most][i])
			}
			got := combineBits(op, bytes.Clone(a), b)
			if !bytes.Equal(append(got, make([]byte, most-len(got))...), want) { // missing bytes read as zeros
				t.Fatalf("%x %s %x = %x, want %x", a, op, b, got, want)
			}
		}
	}
}
