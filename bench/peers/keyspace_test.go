package main

import (
	"bufio"
	"strings"
	"testing"
)

// TestKeyReplies checks that a miss or an error never counts, and leaves the connection at the next pipeline's replies.
func TestKeyReplies(t *testing.T) {
	for first, ok := range map[string]bool{"+OK\r\n": true, "$4\r\n\r\n$1\r\n": true, "$-1\r\n": false, "-OOM no\r\n": false} {
		r := bufio.NewReader(strings.NewReader(first + "$1\r\nv\r\nnext"))
		if err := readKeyReplies(r, 2); (err == nil) != ok {
			t.Errorf("%q: %v", first, err)
		}
		if rest, _ := r.ReadString(0); rest != "next" {
			t.Errorf("%q: %q is left", first, rest)
		}
	}
}
