package pack

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
)

func TestGate(t *testing.T) {
	for _, c := range []struct {
		narrow     bool
		size       int
		concurrent []int
	}{
		{false, 100, slices.Repeat([]int{100}, 64)},
		{false, 1 << 20, slices.Repeat([]int{1 << 20}, 4)},
		{false, 100 << 20, []int{gateBytes}},
		{true, 100, []int{100}},
		{true, 1 << 20, []int{narrowBytes}},
	} {
		synctest.Test(t, func(t *testing.T) {
			g, began, end := NewGate(), make(chan int, 100), make(chan struct{})
			g.SetNarrow(c.narrow)
			var readers sync.WaitGroup
			for range cap(began) {
				readers.Go(func() { _ = g.Pass(c.size, func(size int) error { began <- size; <-end; return nil }) })
			}
			synctest.Wait()
			var sizes []int
			for len(began) > 0 {
				sizes = append(sizes, <-began)
			}
			if !slices.Equal(sizes, c.concurrent) {
				t.Errorf("narrow %v: reads of %v", c.narrow, sizes)
			}
			close(end)
			readers.Wait()
		})
	}
}
