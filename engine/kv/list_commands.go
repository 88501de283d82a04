package kv

import (
	"bytes"
	"math"
	"slices"

	"tercet.dev/tercet/engine/kv/keyevent"
)

var listEnds = [2]string{"left", "right"}

// cmdPush returns LPUSH or RPUSH, or with mustExist LPUSHX or RPUSHX.
func cmdPush(right, mustExist bool) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value { return pushList(k, args, right, mustExist) }
}

// pushList is not part of cmdPush's closure, where the compiler does not inline openList.
func pushList(k *Keyspace, args [][]byte, right, mustExist bool) Value {
	l := k.openList(args[1])
	if mustExist && l.len() == 0 {
		return Int(0)
	}
	b := batch{entries: k.temp(endBytes)}
	for i := 2; i < len(args); i++ {
		if right {
			b.add(l.head.k, l.element(args[i]))
		} else {
			b.add(l.head.k, l.element(args[len(args)+1-i]))
		}
	}
	l.push(right, b)
	l.save()
	k.notify(keyevent.List, pushEvents[btoi(right)], l.head.o)
	return Int(l.len())
}

func popList(k *Keyspace, o *object, right bool, count int64) []Value {
	l := k.listOf(o)
	from, to := endRange(l.len(), right, atMost(count, l.len()))
	values := l.replies(from, to, right)
	if len(values) > 0 {
		l.free(l.blobsIn(nil, from, to))
		l.cut(right, len(values))
		l.save()
		k.notifyRemoval(keyevent.List, popEvents[btoi(right)], o)
	}
	return values
}

// cmdPop returns LPOP or RPOP.
func cmdPop(right bool) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		if len(args) > 3 {
			failArity(args)
		}
		if len(args) == 2 {
			if o := k.firstOf(args[1:], KindList); o != nil {
				return popList(k, o, right, 1)[0]
			}
			return Null
		}
		count := intFrom(args[2], 0, errPositive)
		if o := k.firstOf(args[1:2], KindList); o != nil {
			return Array(popList(k, o, right, count))
		}
		return NullArray
	}
}

// cmdLMove is LMOVE and BLMOVE.
func cmdLMove(k *Keyspace, args [][]byte) Value {
	fromRight, toRight := either(args[3], "left", "right"), either(args[4], "left", "right")
	if len(args) > 5 {
		k.checkTimeout(args[5])
	}
	return k.moveElement(args[1], args[2], fromRight, toRight)
}

// cmdRPopLPush is RPOPLPUSH and BRPOPLPUSH.
func cmdRPopLPush(k *Keyspace, args [][]byte) Value {
	if len(args) > 3 {
		k.checkTimeout(args[3])
	}
	return k.moveElement(args[1], args[2], true, false)
}

func (k *Keyspace) moveElement(from, to []byte, fromRight, toRight bool) Value {
	source := k.openList(from)
	if source.len() == 0 {
		return Null
	}
	target := source
	if !bytes.Equal(from, to) {
		target = k.openList(to)
	}
	first, end := endRange(source.len(), fromRight, 1)
	var moved entry
	source.walk(first, end, false, func(e entry) bool {
		moved = e
		return false
	})
	reply := source.reply(moved)
	source.cut(fromRight, 1)
	if source != target {
		if moved.tagged {
			source.disown(parseBlobRef(moved.value))
			target.own(parseBlobRef(moved.value))
		}
		source.save()
	}
	if !moved.tagged {
		moved = target.element(moved.value)
	}
	target.push(toRight, k.batchOf(moved))
	target.save()
	k.notify(keyevent.List, pushEvents[btoi(toRight)], target.head.o)
	k.notifyRemoval(keyevent.List, popEvents[btoi(fromRight)], source.head.o)
	return reply
}

func cmdLLen(k *Keyspace, args [][]byte) Value { return Int(k.openList(args[1]).len()) }

func cmdLRange(k *Keyspace, args [][]byte) Value {
	start, stop := intArg(args[2]), intArg(args[3])
	l := k.openList(args[1])
	from, to := indexRange(start, stop, l.len())
	return Array(l.replies(from, to, false))
}

// indexArg returns the index of an element, and whether there is one.
func (l *list) indexArg(arg []byte) (int, bool) {
	i := intArg(arg)
	if i < 0 {
		i += int64(l.len())
	}
	return int(i), i >= 0 && i < int64(l.len())
}

func cmdLIndex(k *Keyspace, args [][]byte) Value {
	if l := k.openList(args[1]); l.len() > 0 {
		if i, ok := l.indexArg(args[2]); ok {
			return l.replies(i, i+1, false)[0]
		}
	}
	return Null
}

func cmdLSet(k *Keyspace, args [][]byte) Value {
	l := k.openList(args[1])
	if l.len() == 0 {
		fail("ERR no such key")
	}
	i, ok := l.indexArg(args[2])
	if !ok {
		fail("ERR index out of range")
	}
	l.free(l.blobsIn(nil, i, i+1))
	l.splice(i, i+1, k.batchOf(l.element(args[3])))
	l.save()
	k.notify(keyevent.List, "lset", l.head.o)
	return OK
}

// find returns the indexes of up to count elements that equal element, after skipping some, among the first or last n.
func (l *list) find(element []byte, reverse bool, n int, skip, count int64) (indexes []int) {
	from, to := endRange(l.len(), reverse, n)
	i, step := from, 1
	if reverse {
		i, step = to-1, -1
	}
	l.walk(from, to, reverse, func(e entry) bool {
		if l.equals(e, element) {
			skip--
			if skip < 0 {
				if len(indexes) == cap(indexes) {
					l.head.k.allocate(10 * len(indexes))
				}
				indexes = append(indexes, i)
			}
		}
		i += step
		return int64(len(indexes)) < count
	})
	return indexes
}

// orAll returns n, except that 0 means no limit.
func orAll(n int64) int64 {
	if n == 0 {
		return math.MaxInt64
	}
	return n
}

func cmdLInsert(k *Keyspace, args [][]byte) Value {
	after := either(args[2], "before", "after")
	l := k.openList(args[1])
	if l.len() == 0 {
		return Int(0)
	}
	pivot := l.find(args[3], false, l.len(), 0, 1)
	if len(pivot) == 0 {
		return Int(-1)
	}
	i := pivot[0] + btoi(after)
	l.splice(i, i, k.batchOf(l.element(args[4])))
	l.save()
	k.notify(keyevent.List, "linsert", l.head.o)
	return Int(l.len())
}

func cmdLPos(k *Keyspace, args [][]byte) Value {
	rank, count, maxLen := int64(1), int64(-1), int64(0)
	for i := 3; i < len(args); i += 2 {
		if i+1 == len(args) {
			fail(errSyntax)
		}
		switch lower(args[i]) {
		case "rank":
			rank = signedCountArg(args[i+1])
			if rank == 0 {
				fail("ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list")
			}
		case "count":
			count = intFrom(args[i+1], 0, "ERR COUNT can't be negative")
		case "maxlen":
			maxLen = intFrom(args[i+1], 0, "ERR MAXLEN can't be negative")
		default:
			fail(errSyntax)
		}
	}
	l := k.openList(args[1])
	indexes := l.find(args[2], rank < 0, atMost(orAll(maxLen), l.len()), max(rank, -rank)-1, max(orAll(count), 1))
	if count < 0 {
		if len(indexes) == 0 {
			return Null
		}
		return Int(indexes[0])
	}
	k.reserve(len(indexes) * replyOverhead)
	k.allocate(len(indexes) * valueBytes)
	values := make([]Value, len(indexes))
	for i, index := range indexes {
		values[i] = Int(index)
	}
	return Array(values)
}

// rebuildFrom is the number of removed elements from which it can be cheaper to write the remaining ones anew.
const rebuildFrom = 1024

// affordsRebuild reports whether the elements of a range can be written anew.
func (l *list) affordsRebuild(from, to int) bool {
	return l.head.k.affordsRebuild(0, func(visit visitor) {
		l.walk(from, to, false, visit)
	})
}

func cmdLRem(k *Keyspace, args [][]byte) Value {
	count := signedCountArg(args[2])
	l := k.openList(args[1])
	indexes := l.find(args[3], count < 0, l.len(), 0, orAll(max(count, -count)))
	if len(indexes) == 0 {
		return Int(0)
	}
	if count < 0 {
		slices.Reverse(indexes)
	}
	// Editing in place saves no memory if it rewrites most leaves.
	if !l.head.o.extended && len(indexes) >= rebuildFrom && len(indexes)*editWork > l.len()*elementWork &&
		(len(indexes) > int(l.middle.nodes)/2 || l.affordsRebuild(0, l.len())) {
		var kept batch
		i, rest := 0, indexes
		l.walk(0, l.len(), false, func(e entry) bool {
			if len(rest) > 0 && rest[0] == i {
				rest = rest[1:]
			} else {
				kept.add(l.head.k, e)
			}
			i++
			return true
		})
		l.replace(kept)
	} else {
		k.spend(len(indexes) * editWork)
		if k.needsBlob(len(args[3])) {
			var refs []blobRef
			for _, i := range indexes {
				refs = l.blobsIn(refs, i, i+1)
			}
			l.free(refs)
		}
		for _, i := range slices.Backward(indexes) {
			l.splice(i, i+1, batch{})
		}
	}
	l.save()
	k.notifyRemoval(keyevent.List, "lrem", l.head.o)
	return Int(len(indexes))
}

func cmdLTrim(k *Keyspace, args [][]byte) Value {
	start, stop := intArg(args[2]), intArg(args[3])
	l := k.openList(args[1])
	from, to := indexRange(start, stop, l.len())
	switch removed := l.len() - (to - from); {
	case removed == 0:
		if l.len() > 0 {
			k.notify(keyevent.List, "ltrim", l.head.o)
		}
		return OK
	case from == to, !l.head.o.extended && removed >= rebuildFrom && removed/16 > to-from && l.affordsRebuild(from, to):
		var kept batch
		l.collect(&kept, from, to)
		l.replace(kept)
	default:
		if m := &l.middle; removed >= rebuildFrom {
			m.spendOnLeaves(m.top(), m.height, 0, from-l.head.count)
			m.spendOnLeaves(m.top(), m.height, to-l.head.count, m.count)
		}
		l.free(l.blobsIn(l.blobsIn(nil, 0, from), to, l.len()))
		if to < l.len() {
			l.cut(true, l.len()-to)
		}
		if from > 0 {
			l.cut(false, from)
		}
	}
	l.save()
	k.notifyRemoval(keyevent.List, "ltrim", l.head.o)
	return OK
}
