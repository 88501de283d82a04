package spill

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

func testPool(t *testing.T, pages int64) *Pool {
	dir := t.TempDir()
	p := NewPool(Config{Bytes: pages * pageBytes, Create: func() (File, error) { return os.CreateTemp(dir, "") },
		WriteFailed: func(err error) { t.Error(err) }, ReadFailed: func(err error) { panic(err) }})
	t.Cleanup(p.Close)
	return p
}

// Wide records give a tree three levels with few keys.
type (
	wideKey   [8]uint64
	wideValue [20]uint64
)

func TestTreeMatchesASortedSlice(t *testing.T) {
	for _, pages := range []int64{0, 16, 1 << 20} {
		r, p := rand.New(rand.NewPCG(testenv.Seed(t), uint64(pages))), testPool(t, pages)
		tr, values := Tree[wideKey, wideValue]{Pool: p}, map[uint64]uint64{}
		key := func(n uint64) wideKey { return wideKey{0: n / 100, 7: n} }
		var model []uint64
		var top uint8
		at := func(i int) func(wideKey, wideValue, bool) {
			return func(k wideKey, v wideValue, ok bool) {
				t.Helper()
				if ok != (i >= 0 && i < len(model)) || ok && (k != key(model[i]) || v[19] != values[model[i]]) {
					t.Fatalf("%d pages: record %d of %d is %v, %v, %t", pages, i, len(model), k, v, ok)
				}
			}
		}
		for step := uint64(0); step < 8000 || len(model) > 0; step++ {
			n, grow := r.Uint64N(8000), r.IntN(4) > 0 == (step < 8000)
			if !grow && len(model) > 0 {
				n = model[r.IntN(len(model))*r.IntN(2)]
			} else if step%3 == 0 {
				n = 8000 + step
			}
			i, present := slices.BinarySearch(model, n)
			next, _ := slices.BinarySearch(model, n+1)
			at(i)(tr.Ceiling(key(n)))
			at(next)(tr.After(key(n)))
			at(i - 1)(tr.Before(key(n)))
			if v, ok := tr.Get(key(n)); ok != present || ok && v[19] != values[n] || tr.Len() != len(model) {
				t.Fatalf("%d pages: key %d has %v, %t", pages, n, v, ok)
			}
			if model = slices.Delete(model, i, next); grow {
				model, values[n] = slices.Insert(model, i, n), step
				tr.Put(key(n), wideValue{19: step})
			} else {
				tr.Delete(key(n))
			}
			if top = max(top, tr.t.top); step%1000 == 0 {
				tr.Scan(key(n), func(k wideKey, v wideValue) bool { at(i)(k, v, true); i++; return true })
				at(i)(wideKey{}, wideValue{}, false)
			}
			if memory, _ := p.Usage(); memory > pages*pageBytes {
				t.Fatalf("%d pages: %d bytes are in memory", pages, memory)
			}
		}
		if memory, file := p.Usage(); top < 2 || memory+file != 0 {
			t.Errorf("%d pages: the root reached level %d; %d and %d bytes are left", pages, top, memory, file)
		}
	}
}

func fill(p *Pool, n uint64) *Set[uint64] {
	s := &Set[uint64]{Pool: p}
	for i := range n {
		s.Add(i)
	}
	return s
}

func count(s *Set[uint64]) (n uint64) {
	for k := range s.From(0) {
		if k == n {
			n++
		}
	}
	return n
}

func TestFileGoesWhenTheRestFitsInMemory(t *testing.T) {
	p := testPool(t, 16)
	small := fill(p, 1000)
	fill(p, 50_000).Clear()
	if _, file := p.Usage(); file != 0 {
		t.Errorf("the file has %d bytes", file)
	}
	if fill(p, 50_000); count(small) != 1000 {
		t.Error("keys are lost")
	}
}

func TestFailedWritesKeepTheirPages(t *testing.T) {
	p, reports := testPool(t, 4), 0
	create := p.config.Create
	p.config.Create = func() (File, error) { return nil, errors.New("full") }
	p.config.WriteFailed = func(error) { reports++ }
	s := fill(p, 2*retryAfter)
	p.config.Create = create
	n := count(s)
	if memory, _ := p.Usage(); n != 2*retryAfter || reports != 1 || memory > 4*pageBytes {
		t.Errorf("%d keys, %d reports, %d bytes in memory", n, reports, memory)
	}
}

func TestDamagedPageIsNotUsed(t *testing.T) {
	p := testPool(t, 0)
	s := fill(p, 10)
	if _, err := p.file.WriteAt([]byte{0xff}, 20); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if got := fmt.Sprint(recover()); !strings.Contains(got, "wrong checksum") {
			t.Errorf("the read ended with %s", got)
		}
	}()
	count(s)
}

func TestFilter(t *testing.T) {
	const keys = 20_000
	p := testPool(t, 4)
	f, added, asked := NewFilter(p, keys), rand.NewPCG(1, 2), rand.NewPCG(1, 2)
	for range keys {
		f.Add(added.Uint64(), added.Uint64())
	}
	var hits [2]int
	for i := range 2 * keys {
		if f.Has(asked.Uint64(), asked.Uint64()) {
			hits[i/keys]++
		}
	}
	if f.Clear(); hits[0] != keys || hits[1] > keys/300 || p.pages != 0 {
		t.Errorf("%d true and %d false positives; %d pages are left", hits[0], hits[1], p.pages)
	}
}
