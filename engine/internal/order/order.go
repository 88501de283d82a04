package order

import (
	"maps"
	"math"
	"slices"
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

// Endless is the offset that means "no end" or "none".
const Endless = math.MaxUint64

// Never is the deadline or expiry that means "none".
const Never = math.MaxInt64
