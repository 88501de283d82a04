package budget

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
)

func TestOnlyOneAccountExceedsThePoolAndAllFinish(t *testing.T) {
	seed := testenv.Seed(t)
	synctest.Test(t, func(t *testing.T) {
		p := New(100)
		var mu sync.Mutex
		var held [20]int64
		note := func(i int, n int64) {
			mu.Lock()
			defer mu.Unlock()
			held[i] += n
			others := -slices.Max(held[:])
			for _, h := range held {
				others += h
			}
			if others > p.Limit() {
				t.Errorf("the accounts hold %v", held)
			}
		}
		var clients sync.WaitGroup
		for i := range held {
			clients.Go(func() {
				r, a := rand.New(rand.NewPCG(seed, uint64(i))), p.NewAccount("test")
				for range 50 {
					var total int64
					for range 1 + r.IntN(6) {
						n := 1 + r.Int64N(60)
						a.Acquire(t.Context(), n)
						note(i, n)
						total += n
						time.Sleep(time.Duration(r.IntN(10)))
					}
					note(i, -total)
					a.Release(total)
				}
			})
		}
		clients.Wait()
		if bytes, waiting := p.Usage(); bytes != 0 || waiting != 0 {
			t.Errorf("%d bytes and %d waiters remain", bytes, waiting)
		}
	})
}

func TestWhatFitsPassesTheOverdrawnAccount(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	p := New(100)
	a, b := p.NewAccount("test"), p.NewAccount("test")
	got := []bool{a.TryAcquire(101), a.Acquire(ended, 500), b.Acquire(ended, 101), b.Acquire(ended, 100)}
	if want := []bool{false, true, false, true}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if bytes, waiting := p.Usage(); bytes != 600 || waiting != 0 {
		t.Errorf("%d bytes and %d waiters", bytes, waiting)
	}
}

func TestSlowReadersHoldUpNobodyWithinTheirAllowance(t *testing.T) {
	for size, want := range map[int64]int{130: 4, 1000: 2} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			p := New(100)
			var readers []*Account
			for a := p.NewAccount("test"); a.Acquire(ctx, size); a = p.NewAccount("test") {
				a.AddUnread(size)
				readers = append(readers, a)
			}
			if used, _ := p.Usage(); len(readers) != want || used != int64(want)*size {
				t.Errorf("%d replies of %d bytes take %d, want %d replies", len(readers), size, used, want)
			}
			for _, a := range readers {
				a.AddUnread(-size)
				a.Release(size)
			}
			if p.used != 0 || p.slow != 0 || len(p.holders) != 0 {
				t.Errorf("the pool is not empty: %+v", p)
			}
		})
	}
}
