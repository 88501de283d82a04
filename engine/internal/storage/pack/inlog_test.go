package pack

import (
	"errors"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/testing/testenv"
)

// TestRanges: a payload is put together again from its location, whatever lies between its records.
func TestRanges(t *testing.T) {
	errDamaged := errors.New("damaged")
	seed := testenv.Seed(t)
	rng := rand.New(rand.NewPCG(seed, 1))
	for range 300 {
		var region, want []byte
		var list []Range
		for range 1 + rng.IntN(40) {
			if len(list) > 0 {
				region = append(region, strings.Repeat("-", 1+rng.IntN(2)*rng.IntN(20))...)
			}
			from := uint32(len(region))
			record := strings.Repeat(string(rune('a'+rng.IntN(26))), 1+rng.IntN(3)*rng.IntN(100))
			region, want = append(region, record...), append(want, record...)
			list = append(list, Range{from + 7, from + 7 + uint32(len(record))})
		}
		fs := vfs.NewMem()
		p := New(Options{FS: fs, Corrupt: func(_, _ string) error { return errDamaged }})
		f, err := fs.Create(p.Path(1), vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := f.Write(append([]byte("before"), region...)); err != nil {
			t.Fatal(err)
		}
		at := Location{Pack: 1, offset: 6, Length: uint32(len(region)), InLog: true, sum: xxhash.Sum64(region), head: "head", ranges: string(AppendRanges(nil, list))}
		r := codec.Reader{Rest: at.Append(nil)}
		if back := ReadLocation(&r); back != at || !r.Done() {
			t.Fatalf("%+v came back as %+v", at, back)
		}
		got, err := p.Read(0, 0, at)
		if err != nil || string(got) != "head"+string(want) {
			t.Fatalf("%q is %q, %v", region, got, err)
		}
		at.sum++
		if _, err := p.Read(0, 0, at); !errors.Is(err, errDamaged) {
			t.Fatalf("damage gave %v", err)
		}
		p.Close()
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
	}
	r := codec.Reader{Rest: Location{}.Append(nil)}
	if at := ReadLocation(&r); at != (Location{}) || !r.Done() {
		t.Fatalf("no location came back as %+v", at)
	}
}
