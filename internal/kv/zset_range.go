package kv

import (
	"bytes"
	"encoding/binary"
	"slices"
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

// parse validates two limits. The result returns their ranks in a sorted set, with from <= to.
func (by rangeBy) parse(low, high []byte) func(z *zset) (from, to int) {
	if by == byRank {
		start, stop := intArg(low), intArg(high)
		return func(z *zset) (int, int) { return indexRange(start, stop, z.count) }
	}
	limit := scoreLimit
	if by == byLex {
		limit = lexLimit
	}
	first, end := limit(low, false), limit(high, true)
	return func(z *zset) (int, int) {
		if z.count == 0 {
			return 0, 0
		}
		from := first(z)
		return from, max(from, end(z))
	}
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

// lexLimit is scoreLimit for -, +, [member and (member. As in Valkey, all members must have the same score.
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
		from, to := ranks(k.openZSet(args[1]))
		return Int(to - from)
	}
}

// cmdZRemRange returns ZREMRANGEBYRANK, ZREMRANGEBYSCORE or ZREMRANGEBYLEX.
func cmdZRemRange(by rangeBy) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		ranks := by.parse(args[2], args[3])
		z := k.openZSet(args[1])
		from, to := ranks(z)
		z.removeRange(from, to, nil)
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
		from, to := ranks(z)
		if from, to = r.narrow(from, to, z.count); r.store {
			return k.storeZSet(args[1], z.slice(from, to))
		}
		var values []Value
		z.each(from, to, r.reverse, func(m scored) { values = k.appendScored(values, m, r.withScores) })
		return scoredReply(values, r.withScores)
	}
}
