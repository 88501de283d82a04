// Package golden is a test helper that compares encodings with the vectors in a file. Each line of the file is "name = hex".
package golden

import (
	"bytes"
	"encoding/hex"
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("golden", false, "rewrite testdata/golden.txt: only together with a new version byte or a new kind")

// Read returns the vectors of a file by name.
func Read(t testing.TB, file string) map[string][]byte {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	vectors := map[string][]byte{}
	for line := range strings.Lines(string(text)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), " = ")
		if vectors[name], err = hex.DecodeString(value); err != nil {
			t.Fatal(err)
		}
	}
	return vectors
}

// Check fails the test unless got equals the vectors of the file, which it returns. With -golden it rewrites the file first.
func Check(t testing.TB, file string, got map[string][]byte) map[string][]byte {
	t.Helper()
	if *update {
		var out []byte
		for _, name := range slices.Sorted(maps.Keys(got)) {
			out = fmt.Appendf(out, "%s = %x\n", name, got[name])
		}
		if err := os.WriteFile(file, out, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want := Read(t, file)
	for name, w := range want {
		if g, ok := got[name]; !ok || !bytes.Equal(g, w) {
			t.Errorf("%s is\n%x, was\n%x", name, g, w)
		}
	}
	if len(got) != len(want) {
		t.Errorf("%d vectors, but %s has %d", len(got), file, len(want))
	}
	return want
}
