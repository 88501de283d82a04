package spill

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

// testFile overwrites what is punched, so that a hole in a live page fails its checksum.
type testFile struct {
	*os.File
	punchErr error
	punched  int64
}

func (f *testFile) PunchHole(offset, length int64) error {
	if f.punchErr != nil {
		return f.punchErr
	}
	f.punched += length
	_, err := f.WriteAt(make([]byte, length), offset)
	return err
}

func testPool(t *testing.T, pages int64) *Pool {
	dir := t.TempDir()
	create := func() (File, error) {
		f, err := os.CreateTemp(dir, "")
		return &testFile{File: f}, err
	}
	p := NewPool(Config{Bytes: pages * pageBytes, Create: create, Room: func(int64) error { return nil }, Spawn: func(f func()) { f() },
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
		key := func(n uint64) wideKey { return wideKey{0: n / 100 << 45, 7: n} }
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
			if below := tr.Count(key(0), key(n)); below != i {
				t.Fatalf("%d pages: %d keys are below %d, want %d", pages, below, n, i)
			}
			model = slices.Delete(model, i, next)
			if grow {
				model, values[n] = slices.Insert(model, i, n), step
				tr.Put(key(n), wideValue{19: step})
			} else if step%2 == 0 {
				k, ok := tr.Pop(key(n))
				at(i)(k, wideValue{19: values[k[7]]}, ok)
			} else if v, ok := tr.Delete(key(n)); ok != present || ok && v[19] != values[n] {
				t.Fatalf("%d pages: deleting key %d gave %v, %t", pages, n, v, ok)
			}
			top = max(top, tr.t.top)
			if step%1000 == 0 {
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
	fill(p, 50_000)
	if count(small) != 1000 {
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
	f.Clear()
	if hits[0] != keys || hits[1] > keys/300 || p.pages != 0 {
		t.Errorf("%d true and %d false positives; %d pages are left", hits[0], hits[1], p.pages)
	}
}

// twins fills two sets at the same time, so that their pages alternate in the file.
func twins(p *Pool, n uint64) (a, b *Set[uint64]) {
	a, b = &Set[uint64]{Pool: p}, &Set[uint64]{Pool: p}
	for from := uint64(0); from < n; from += 100 {
		record := func(i int) (uint64, struct{}) { return from + uint64(i), struct{}{} }
		a.PutAll(100, record)
		b.PutAll(100, record)
	}
	return a, b
}

func TestClearReturnsDiskSpaceWithoutReading(t *testing.T) {
	p := testPool(t, 16)
	a, b := twins(p, 200_000)
	_, before := p.Usage()
	reads := p.Work().Reads
	a.Clear()
	_, after := p.Usage()
	if punched := p.file.File.(*testFile).punched; after > before*51/100 || punched < before-after || p.Work().Reads != reads {
		t.Errorf("%d of %d bytes are left, %d were punched, and %d pages read", after, before, punched, p.Work().Reads-reads)
	}
	if count(b) != 200_000 {
		t.Error("keys are lost")
	}
	// Filling the holes takes disk space again.
	refused := false
	p.config.Room = func(int64) error { return errors.New("full") }
	p.config.WriteFailed = func(error) { refused = true }
	fill(p, 150_000)
	if !refused {
		t.Error("the file has grown on a full disk")
	}
}

func TestFailedPunchIsRepeatedWithTheNext(t *testing.T) {
	p := testPool(t, 16)
	a, b := twins(p, 200_000)
	fill(p, 20_000)
	file := p.file.File.(*testFile)
	_, before := p.Usage()
	file.punchErr = errors.New("no space")
	a.Clear()
	_, failed := p.Usage()
	file.punchErr = nil
	b.Clear()
	if _, after := p.Usage(); failed != before || after > before/10 {
		t.Errorf("the file had %d, %d and %d bytes", before, failed, after)
	}
}

func TestHolesArePunchedBesideWrites(t *testing.T) {
	p := testPool(t, 16)
	var background sync.WaitGroup
	defer background.Wait()
	p.config.Spawn = background.Go
	kept, s := twins(p, 150_000)
	for range 3 {
		s.Clear()
		s = fill(p, 150_000)
	}
	if count(s) != 150_000 || count(kept) != 150_000 {
		t.Error("keys are lost")
	}
	s.Clear()
	kept.Clear()
	if memory, file := p.Usage(); memory+file != 0 {
		t.Errorf("%d and %d bytes are left", memory, file)
	}
}

func TestOnlyGrowthIsProgress(t *testing.T) {
	p := testPool(t, 4)
	p.config.Progress = new(atomic.Uint64)
	s := fill(p, 20_000)
	built := p.config.Progress.Load()
	count(s)
	if read := p.config.Progress.Load(); built == 0 || read != built || p.Work().Reads == 0 {
		t.Errorf("progress is %d after building, and %d after %d reads", built, read, p.Work().Reads)
	}
}

func TestFavouredFilterStaysInMemory(t *testing.T) {
	p := testPool(t, 16)
	f := NewFilter(p, 1)
	f.Favoured = true
	f.Add(1, 2)
	fill(p, 50_000)
	if reads := p.Work().Reads; !f.Has(1, 2) || p.Work().Reads != reads {
		t.Error("the filter was evicted")
	}
}

func TestPutAllTakesKeysInAnyOrder(t *testing.T) {
	const n = 4000
	s := &Set[uint64]{Pool: testPool(t, 2)}
	s.PutAll(2*n, func(i int) (uint64, struct{}) { return uint64(i/2 ^ 4), struct{}{} })
	if count(s) != n || s.Len() != n || s.Count(1000, 3000) != 2000 {
		t.Errorf("%d keys in order, of %d; %d in the middle", count(s), s.Len(), s.Count(1000, 3000))
	}
}
