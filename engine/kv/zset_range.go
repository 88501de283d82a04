package kv

import (
	"bytes"
	"encoding/binary"
	"slices"
	"sort"

	"tercet.dev/tercet/engine/feature"
)

// rangeBy is what the two limits of a range of a sorted set are.
type rangeBy uint8

const (
	// byOption lets the options of ZRANGE decide.
	byOption rangeBy = iota
	byRank
	byScore
	byLex
)

// rankRange returns the ranks of a range in a sorted set, with from <= to. The direction and the offset of LIMIT in r matter only
// to a range of members whose scores differ.
type rankRange func(z *zset, r zrange) (from, to int)

func (by rangeBy) parse(low, high []byte) rankRange {
	if by == byRank {
		start, stop := intArg(low), intArg(high)
		return func(z *zset, _ zrange) (int, int) { return indexRange(start, stop, z.count) }
	}
	limit := scoreLimit
	if by == byLex {
		limit = lexLimit
	}
	first, end := limit(low, false), limit(high, true)
	return func(z *zset, r zrange) (int, int) {
		if z.count == 0 {
			return 0, 0
		}
		if by == byLex && z.k.Level >= feature.Level4 && parseScored(z.at(0).key).score != parseScored(z.at(z.count-1).key).score {
			return z.mixedLexRange(low, high, r)
		}
		from := first(z)
		return from, max(from, end(z))
	}
}

// listpackMax is the number of members up to which Valkey searches a sorted set from one end.
const listpackMax = 128

// mixedLexRange returns a range of members in a sorted set whose scores differ. Valkey leaves it unspecified, and in effect takes
// the members for sorted: the range begins at the first member within one limit and ends before the next that is past the other.
func (z *zset) mixedLexRange(low, high []byte, r zrange) (from, to int) {
	// member returns the member at a position in the direction of the range.
	member := func(i int) []byte {
		if r.reverse {
			i = z.count - 1 - i
		}
		return parseScored(z.at(i).key).member
	}
	if z.count <= listpackMax {
		members := z.members()
		if r.reverse {
			slices.Reverse(members)
		}
		member = func(i int) []byte { return members[i].member }
	}
	near, far, sign := low, high, 1
	if r.reverse {
		near, far, sign = high, low, -1
	}
	reached := func(i int) bool { return withinLexLimit(member(i), near, sign) }
	passed := func(i int) bool { return !withinLexLimit(member(i), far, -sign) }
	search := func(start int, found func(int) bool) int {
		if z.count > listpackMax {
			return start + sort.Search(z.count-start, func(i int) bool { return found(start + i) })
		}
		for start < z.count && !found(start) {
			start++
		}
		return start
	}
	if !reached(z.count-1) || passed(0) {
		return 0, 0
	}
	from = search(0, reached)
	if passed(from) {
		return 0, 0
	}
	to = search(from+atMost(max(r.offset, 0), z.count-from), passed)
	if r.reverse {
		return z.count - to, z.count - from
	}
	return from, to
}

// withinLexLimit reports whether a member is within a valid limit, which is the lower one if sign is 1 and the upper if it is -1.
func withinLexLimit(member, limit []byte, sign int) bool {
	switch limit[0] {
	case '-':
		return sign > 0
	case '+':
		return sign < 0
	}
	return sign*bytes.Compare(member, limit[1:]) >= btoi(limit[0] == '(')
}

// scoreLimit parses a limit such as 1.5 or (1.5. The result returns the rank at which the range begins, or ends if upper.
func scoreLimit(arg []byte, upper bool) func(*zset) int {
	arg, exclusive := bytes.CutPrefix(arg, []byte("("))
	// Unlike a score, a limit may be out of range, or empty for 0.
	score, _, ok := strtod(arg)
	if !ok && len(arg) > 0 || bytes.ContainsAny(arg, "xX") {
		fail("ERR min or max is not a float")
	}
	key := binary.BigEndian.AppendUint64(nil, scoreOrder(score)+uint64(btoi(upper != exclusive)))
	return func(z *zset) int {
		rank, _, _ := z.seek(key)
		return rank
	}
}

// lexLimit is scoreLimit for -, +, [member and (member, among members with the same score.
func lexLimit(arg []byte, upper bool) func(*zset) int {
	switch {
	case string(arg) == "-":
		return func(*zset) int { return 0 }
	case string(arg) == "+":
		return func(z *zset) int { return z.count }
	case len(arg) == 0 || arg[0] != '[' && arg[0] != '(':
		fail("ERR min or max not valid string range item")
	}
	member := arg[1:]
	if upper != (arg[0] == '(') {
		member = append(slices.Clip(member), 0)
	}
	return func(z *zset) int { return z.rank(scored{member, parseScored(z.at(0).key).score}) }
}

// cmdZCount returns ZCOUNT or ZLEXCOUNT.
func cmdZCount(by rangeBy) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		ranks := by.parse(args[2], args[3])
		from, to := ranks(k.openZSet(args[1]), zrange{})
		return Int(to - from)
	}
}

// cmdZRemRange returns ZREMRANGEBYRANK, ZREMRANGEBYSCORE or ZREMRANGEBYLEX.
func cmdZRemRange(by rangeBy) func(*Keyspace, [][]byte) Value {
	event := [...]string{byRank: "zremrangebyrank", byScore: "zremrangebyscore", byLex: "zremrangebylex"}[by]
	return func(k *Keyspace, args [][]byte) Value {
		ranks := by.parse(args[2], args[3])
		z := k.openZSet(args[1])
		from, to := ranks(z, zrange{})
		z.removeRange(event, from, to, nil)
		return Int(to - from)
	}
}

// zrange is ZRANGE, ZRANGESTORE or one of the older commands that fix by and reverse.
type zrange struct {
	by                         rangeBy
	reverse, store, withScores bool
	// offset and count are those of LIMIT. A negative count is no limit.
	offset, count int64
}

func (r *zrange) parseOptions(args [][]byte) {
	free := r.by == byOption
	r.count = -1
	for i := 0; i < len(args); i++ {
		switch option := lower(args[i]); {
		case option == "withscores" && !r.store:
			r.withScores = true
		case option == "limit" && i+2 < len(args):
			r.offset, r.count = intArg(args[i+1]), intArg(args[i+2])
			i += 2
		case option == "rev" && free && !r.reverse:
			r.reverse = true
		case option == "byscore" && r.by == byOption:
			r.by = byScore
		case option == "bylex" && r.by == byOption:
			r.by = byLex
		default:
			fail(errSyntax)
		}
	}
	r.by = max(r.by, byRank)
	if r.count != -1 && r.by == byRank {
		fail("ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
	}
	if r.withScores && r.by == byLex {
		fail("ERR syntax error, WITHSCORES not supported in combination with BYLEX")
	}
}

// narrow applies the direction and LIMIT to a range of a sorted set of the given size.
func (r *zrange) narrow(from, to, size int) (int, int) {
	switch {
	case r.by == byRank && r.reverse:
		return size - to, size - from
	case r.by == byRank:
		return from, to
	case r.offset < 0:
		return 0, 0
	}
	skip := atMost(r.offset, to-from)
	n := to - from - skip
	if r.count >= 0 {
		n = atMost(r.count, n)
	}
	if r.reverse {
		return to - skip - n, to - skip
	}
	return from + skip, from + skip + n
}

func cmdZRange(fixed zrange) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		r, rest := fixed, args[1+btoi(fixed.store):]
		r.parseOptions(rest[3:])
		low, high := rest[1], rest[2]
		if r.reverse && r.by != byRank {
			low, high = high, low
		}
		ranks := r.by.parse(low, high)
		z := k.openZSet(rest[0])
		from, to := ranks(z, r)
		from, to = r.narrow(from, to, z.count)
		if r.store {
			return k.storeZSet("zrangestore", args[1], z.slice(from, to))
		}
		values := k.Arena.newValues(k.capacity(max(to-from, 0) * (1 + btoi(r.withScores))))
		z.each(from, to, r.reverse, func(m scored) { values = k.appendScored(values, m, r.withScores) })
		return scoredReply(values, r.withScores)
	}
}
