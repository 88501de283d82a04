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

// sample returns uniformly chosen elements: up to count different ones, or exactly -count that may repeat. It fails early if so
// many do not fit in a reply.
func (t *tree) sample(count int64) []entry {
	if t.count == 0 {
		return nil
	}
	k, n := t.k, atMost(count, t.count)
	if count < 0 {
		n = atMost(-count, math.MaxInt32)
	}
	k.reserve(n * replyOverhead)
	k.replied -= n * replyOverhead
	k.spend(n * holdWork)

	at := t.at
	if n > 1 && n*searchWork > t.count*4*elementWork {
		k.spend(t.count * elementWork * 2)
		all := make([]entry, 0, t.count)
		t.walk(0, t.count, false, func(key, value []byte) bool {
			all = append(all, entry{key, value})
			return true
		})
		if count >= int64(t.count) {
			return all
		}
		at = func(rank int) entry { return all[rank] }
	}
	// This is a Fisher-Yates shuffle of the ranks that stops after n. swapped has the places that differ from their index.
	chosen, swapped := make([]entry, n), map[int]int{}
	for i := range chosen {
		if count < 0 {
			chosen[i] = at(k.randomBelow(t.count))
			continue
		}
		j := i + k.randomBelow(t.count-i)
		chosen[i] = at(j + swapped[j])
		swapped[j] = i + swapped[i] - j
	}
	return chosen
}

// randomArgs are the arguments of SRANDMEMBER, HRANDFIELD and ZRANDMEMBER.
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

// reply chooses elements of t. first and second return the halves of a pair.
func (r randomArgs) reply(t *tree, first, second func(entry) Value) Value {
	var values []Value
	for _, e := range t.sample(r.count) {
		if values = append(values, first(e)); r.paired {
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
