// Package lazysort sorts only as much as is read, for the first page of a long list.
package lazysort

import (
	"iter"
	"slices"
)

// Ascending yields the items in the order of compare, in which no two are equal. The first takes linear time, and each further one
// logarithmic time. It reorders items.
func Ascending[T any](items []T, compare func(a, b T) int) iter.Seq[T] {
	return func(yield func(T) bool) {
		heap := items
		for i := range slices.Backward(heap[:len(heap)/2]) {
			siftDown(heap, i, compare)
		}
		for len(heap) > 0 && yield(heap[0]) {
			last := len(heap) - 1
			heap[0], heap[last] = heap[last], heap[0]
			heap = heap[:last]
			siftDown(heap, 0, compare)
		}
	}
}

func siftDown[T any](heap []T, i int, compare func(a, b T) int) {
	for child := 2*i + 1; child < len(heap); i, child = child, 2*child+1 {
		if child+1 < len(heap) && compare(heap[child+1], heap[child]) < 0 {
			child++
		}
		if compare(heap[i], heap[child]) < 0 {
			return
		}
		heap[i], heap[child] = heap[child], heap[i]
	}
}
