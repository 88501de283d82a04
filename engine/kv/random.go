package kv

import (
	"math"
	"math/bits"
)

// randomBelow returns a number in [0, n) and advances Seed. It is SplitMix64, written out because SPOP's choice is part of the log format.
func (k *Keyspace) randomBelow(n int) int {
	k.Seed += 0x9e3779b97f4a7c15
	x := k.Seed + uint64(n)<<32
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	high, _ := bits.Mul64(x^x>>31, uint64(n))
	return int(high)
}

// sample returns uniformly chosen elements: up to count different ones, or exactly -count that may repeat.
func (t *tree) sample(count int64) []entry {
	if t.count == 0 {
		return nil
	}
	k, at := t.k, t.at
	n := k.sampleSize(count, t.count)
	if n > 1 && n*searchWork > t.count*4*elementWork {
		k.spend(t.count * elementWork * 2)
		k.allocate(t.count * valueBytes)
		all := make([]entry, 0, t.count)
		t.walk(0, t.count, false, func(e entry) bool {
			all = append(all, e)
			return true
		})
		if count >= int64(t.count) {
			return all
		}
		at = func(rank int) entry { return all[rank] }
	}
	return k.choose(n, t.count, count < 0, at)
}

// sampleSize returns the length of a sample from size elements. It fails early if so many do not fit in a reply.
func (k *Keyspace) sampleSize(count int64, size int) int {
	n := atMost(count, size)
	if count < 0 {
		n = atMost(-count, math.MaxInt32)
	}
	k.reserve(n * replyOverhead)
	k.replied -= n * replyOverhead
	k.spend(n * holdWork)
	k.allocate(3 * n * valueBytes) // the entries, and replies that may be pairs
	return n
}

// choose returns n of size elements, which at finds by rank.
func (k *Keyspace) choose(n, size int, repeat bool, at func(rank int) entry) []entry {
	// This is a Fisher-Yates shuffle of the ranks that stops after n. swapped has the places that differ from their index.
	chosen, swapped := make([]entry, n), map[int]int{}
	for i := range chosen {
		if repeat {
			chosen[i] = at(k.randomBelow(size))
			continue
		}
		j := i + k.randomBelow(size-i)
		chosen[i] = at(j + swapped[j])
		swapped[j] = i + swapped[i] - j
	}
	return chosen
}

type randomArgs struct {
	count          int64
	single, paired bool
}

// parseRandomArgs takes the name of the option that asks for pairs.
func parseRandomArgs(args [][]byte, option string) randomArgs {
	if len(args) == 2 {
		return randomArgs{count: 1, single: true}
	}
	r := randomArgs{count: signedCountArg(args[2]), paired: len(args) == 4}
	if len(args) > 4 || r.paired && lower(args[3]) != option {
		fail(errSyntax)
	}
	if r.paired && max(r.count, -r.count) > math.MaxInt64/2 {
		fail("ERR value is out of range")
	}
	return r
}

// reply returns a sample. first and second return the halves of a pair.
func (r randomArgs) reply(sample []entry, first, second func(entry) Value) Value {
	var values []Value
	for _, e := range sample {
		values = append(values, first(e))
		if r.paired {
			values = append(values, second(e))
		}
	}
	switch {
	case r.paired:
		return Pairs(values)
	case !r.single:
		return Array(values)
	case len(values) == 0:
		return Null
	}
	return values[0]
}
