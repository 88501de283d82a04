package order

import (
	"cmp"
	"iter"
	"maps"
	"math"
	"slices"

	"tercet.dev/tercet/internal/lazysort"
)

// SortedKeys returns the keys of m in order. Apply and the encoders iterate over maps through it, to stay deterministic.
func SortedKeys[K ~uint64 | ~string, V any](m map[K]V) []K {
	keys := slices.AppendSeq(make([]K, 0, len(m)), maps.Keys(m))
	slices.Sort(keys)
	return keys
}

// SortedWhere returns the sorted keys of m whose values satisfy wanted.
func SortedWhere[K ~uint64 | ~string, V any](m map[K]V, wanted func(V) bool) []K {
	var keys []K
	for k, v := range m {
		if wanted(v) {
			keys = append(keys, k)
		}
	}
	slices.Sort(keys)
	return keys
}

// From yields the keys of m that are not below first, in order. It is for a reader that stops after a page.
func From[K ~uint64 | ~string, V any](m map[K]V, first K) iter.Seq[K] {
	keys := make([]K, 0, len(m))
	for k := range m {
		if k >= first {
			keys = append(keys, k)
		}
	}
	return lazysort.Ascending(keys, cmp.Compare)
}

// After is From without the key last.
func After[V any](m map[string]V, last string) iter.Seq[string] { return From(m, last+"\x00") }

// Endless is the offset that means "no end" or "none".
const Endless = math.MaxUint64

// Never is the deadline or expiry that means "none".
const Never = math.MaxInt64
