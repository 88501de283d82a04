package kv

import (
	"math"
	"slices"

	"tercet.dev/tercet/engine/kv/keyevent"
)

var zsetEnds = [2]string{"min", "max"}

type zaddOptions struct{ nx, xx, gt, lt, ch, incr bool }

func cmdZAdd(k *Keyspace, args [][]byte) Value {
	var o zaddOptions
	pairs := args[2:]
options:
	for ; len(pairs) > 0; pairs = pairs[1:] {
		switch lower(pairs[0]) {
		case "nx":
			o.nx = true
		case "xx":
			o.xx = true
		case "gt":
			o.gt = true
		case "lt":
			o.lt = true
		case "ch":
			o.ch = true
		case "incr":
			o.incr = true
		default:
			break options
		}
	}
	switch {
	case len(pairs) == 0 || len(pairs)%2 != 0:
		fail(errSyntax)
	case o.nx && o.xx:
		fail("ERR XX and NX options at the same time are not compatible")
	case btoi(o.gt)+btoi(o.lt)+btoi(o.nx) > 1:
		fail("ERR GT, LT, and/or NX options at the same time are not compatible")
	case o.incr && len(pairs) > 2:
		fail("ERR INCR option supports a single increment-element pair")
	}
	return k.zadd(args[1], o, pairs)
}

func cmdZIncrBy(k *Keyspace, args [][]byte) Value {
	return k.zadd(args[1], zaddOptions{incr: true}, args[2:])
}

// zadd takes scores and members in alternation.
func (k *Keyspace) zadd(key []byte, o zaddOptions, pairs [][]byte) Value {
	members := make([]scored, len(pairs)/2)
	for i := range members {
		members[i] = scored{pairs[2*i+1], floatArg(pairs[2*i], errNotFloat)}
	}
	z, added, updated, incremented := k.openZSet(key), 0, 0, Null
	z.allowEdits(len(members))
	for _, m := range members {
		old, found := z.score(m.member)
		if found && o.nx || !found && o.xx {
			continue
		}
		if found && o.incr {
			m.score += old
			if math.IsNaN(m.score) {
				fail("ERR resulting score is not a number (NaN)")
			}
		}
		if found && (o.gt && m.score <= old || o.lt && m.score >= old) {
			continue
		}
		if o.incr {
			incremented = k.score(m.score)
		}
		switch {
		case !found:
			z.insert(m)
			added++
		case m.score != old:
			z.unlink(scored{m.member, old})
			z.insert(m)
			updated++
		}
	}
	if added+updated > 0 {
		z.save()
		k.notify(keyevent.ZSet, [2]string{"zadd", "zincr"}[btoi(o.incr)], z.o)
	}
	if o.incr {
		return incremented
	}
	return Int(added + updated*btoi(o.ch))
}

func cmdZRem(k *Keyspace, args [][]byte) Value {
	z, removed := k.openZSet(args[1]), 0
	z.allowEdits(len(args) - 2)
	for _, member := range args[2:] {
		if score, found := z.score(member); found {
			z.unlink(scored{member, score})
			z.unindex(member)
			removed++
		}
	}
	if removed > 0 {
		z.save()
		k.notifyRemoval(keyevent.ZSet, "zrem", z.o)
	}
	return Int(removed)
}

func cmdZCard(k *Keyspace, args [][]byte) Value { return Int(k.openZSet(args[1]).count) }

// scoreReply returns a member's score, or null.
func (z *zset) scoreReply(member []byte) Value {
	if score, found := z.score(member); found {
		return z.k.double(score)
	}
	z.k.reserve(0)
	return Null
}

func cmdZScore(k *Keyspace, args [][]byte) Value { return k.openZSet(args[1]).scoreReply(args[2]) }

func cmdZMScore(k *Keyspace, args [][]byte) Value {
	k.allowSearches(args)
	return k.mapArgs(args[2:], k.openZSet(args[1]).scoreReply)
}

// cmdZRank returns ZRANK or ZREVRANK.
func cmdZRank(reverse bool) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		withScore := len(args) == 4
		if len(args) > 4 {
			failArity(args)
		}
		if withScore && lower(args[3]) != "withscore" {
			fail(errSyntax)
		}
		z := k.openZSet(args[1])
		score, found := z.score(args[2])
		switch {
		case !found && withScore:
			return NullArray
		case !found:
			return Null
		}
		rank := z.rank(scored{args[2], score})
		if reverse {
			rank = z.count - 1 - rank
		}
		if withScore {
			return Array([]Value{Int(rank), k.score(score)})
		}
		return Int(rank)
	}
}

// popZSet removes up to count members from one end of a sorted set. Members and scores alternate in the result.
func popZSet(k *Keyspace, o *object, highest bool, count int64) (values []Value) {
	z := &zset{k.treeOf(o)}
	from, to := endRange(z.count, highest, atMost(count, z.count))
	k.allocate(5 * (to - from) * valueBytes) // both lists are copied as they grow
	members := make([]scored, 0, 4)
	values = make([]Value, 0, 2*min(to-from, 1024))
	z.each(from, to, highest, func(m scored) { values, members = k.appendScored(values, m, true), append(members, m) })
	z.removeRange(zpopEvents[btoi(highest)], from, to, members)
	return values
}

// popZSetNested is popZSet with an array for each member and its score.
func popZSetNested(k *Keyspace, o *object, highest bool, count int64) (values []Value) {
	k.reserve(atMost(count, k.treeOf(o).count) * replyOverhead)
	for pair := range slices.Chunk(popZSet(k, o, highest, count), 2) {
		values = append(values, Array(pair))
	}
	return values
}

// cmdZPop returns ZPOPMIN or ZPOPMAX.
func cmdZPop(highest bool) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		count := popCountArg(args)
		return scoredReply(popZSet(k, k.openAs(args[1], KindZSet), highest, count), len(args) == 3)
	}
}

func cmdZRandMember(k *Keyspace, args [][]byte) Value {
	r := parseRandomArgs(args, "withscores")
	return r.reply(k.openZSet(args[1]).sample(r.count),
		func(e entry) Value { return k.bulk(parseScored(e.key).member) },
		func(e entry) Value { return k.double(parseScored(e.key).score) })
}

// resultForm is what a command does with the result of an operation on sorted sets.
type resultForm uint8

const (
	returned resultForm = iota
	stored
	counted
)

// cmdZSetOperation returns ZUNION, ZINTER, ZDIFF, their STORE forms, or ZINTERCARD.
func cmdZSetOperation(op operation, form resultForm) func(*Keyspace, [][]byte) Value {
	event := "z" + op.storeName()
	return func(k *Keyspace, args [][]byte) Value {
		operands, rest := k.zsetOperands(args, 1+btoi(form == stored))
		combine, withScores, limit := aggregate(sum), false, int64(0)
		for weighted := op != difference && form != counted; len(rest) > 0; rest = rest[1:] {
			switch option := lower(rest[0]); {
			case option == "weights" && weighted && len(rest) > len(operands):
				for i := range operands {
					rest = rest[1:]
					operands[i].weight = floatArg(rest[0], "ERR weight value is not a float")
				}
			case option == "aggregate" && weighted && len(rest) > 1:
				rest = rest[1:]
				combine = aggregates[lower(rest[0])]
				if combine == nil {
					fail(errSyntax)
				}
			case option == "withscores" && form == returned:
				withScores = true
			case option == "limit" && form == counted && len(rest) > 1:
				rest = rest[1:]
				limit = intFrom(rest[0], 0, errLimit)
			default:
				fail(errSyntax)
			}
		}
		members := op.apply(operands, combine, orAll(limit))
		switch form {
		case stored:
			return k.storeZSet(event, args[1], members)
		case counted:
			return Int(len(members))
		}
		slices.SortFunc(members, compareScored)
		k.allocate(3 * len(members) * valueBytes) // scores make the list grow
		values := make([]Value, 0, len(members))
		for _, m := range members {
			values = k.appendScored(values, m, withScores)
		}
		return scoredReply(values, withScores)
	}
}

var aggregates = map[string]aggregate{"sum": sum, "min": least, "max": greatest}

// zsetOperands opens the keys that args[at] counts, and returns the arguments after them.
func (k *Keyspace) zsetOperands(args [][]byte, at int) (operands []operand, rest [][]byte) {
	n, rest := intArg(args[at]), args[at+1:]
	if n < 1 {
		fail("ERR at least 1 input key is needed for '" + string(args[0]) + "' command")
	}
	if n > int64(len(rest)) {
		fail(errSyntax)
	}
	for _, key := range rest[:n] {
		o := k.open(key)
		if o.kind != KindSet && o.kind != KindZSet && o.kind != KindNone {
			fail(errWrongType)
		}
		operands = append(operands, operand{k.treeOf(o), 1})
	}
	return operands, rest[n:]
}
