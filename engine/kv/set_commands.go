package kv

import (
	"bytes"
	"math"

	"tercet.dev/tercet/engine/kv/keyevent"
)

func cmdSAdd(k *Keyspace, args [][]byte) Value {
	return Int(k.openSet(args[1]).add(args[2:]...))
}

func cmdSRem(k *Keyspace, args [][]byte) Value {
	s := k.openSet(args[1])
	return Int(-s.resize("srem", args[2:], s.remove))
}

func cmdSCard(k *Keyspace, args [][]byte) Value { return Int(k.openSet(args[1]).count) }

func cmdSIsMember(k *Keyspace, args [][]byte) Value {
	return Int(btoi(k.openSet(args[1]).has(args[2])))
}

func cmdSMembers(k *Keyspace, args [][]byte) Value {
	s := k.openSet(args[1])
	members := k.Arena.newValues(k.capacity(s.count))
	s.each(func(e entry) bool {
		members = append(members, k.bulk(e.key))
		return true
	})
	return Set(members)
}

func cmdSMIsMember(k *Keyspace, args [][]byte) Value {
	s := k.openSet(args[1])
	k.allowSearches(args)
	k.reserve(len(args) * replyOverhead)
	return k.mapArgs(args[2:], func(member []byte) Value { return Int(btoi(s.has(member))) })
}

func cmdSMove(k *Keyspace, args [][]byte) Value {
	source := k.openSet(args[1])
	if source.count == 0 || bytes.Equal(args[1], args[2]) {
		return Int(btoi(source.has(args[3])))
	}
	target := k.openSet(args[2])
	if source.resize("srem", args[3:], source.remove) == 0 {
		return Int(0)
	}
	target.add(args[3])
	return Int(1)
}

func cmdSPop(k *Keyspace, args [][]byte) Value {
	count := popCountArg(args)
	s := k.openSet(args[1])
	var members []Value
	for _, e := range s.sample(count) {
		members = append(members, k.bulk(s.name(e.key)))
	}
	switch {
	case len(members) == 0:
	case len(members) == s.count:
		k.remove(s.o)
	default:
		k.spend(len(members) * editWork)
		for _, m := range members {
			s.remove(m.Bytes)
		}
		s.save()
	}
	if len(members) > 0 {
		k.notifyRemoval(keyevent.Set, "spop", s.o)
	}
	switch {
	case len(args) == 3:
		return Set(members)
	case len(members) == 0:
		return Null
	}
	return members[0]
}

func cmdSRandMember(k *Keyspace, args [][]byte) Value {
	if len(args) > 3 {
		fail(errSyntax)
	}
	r := parseRandomArgs(args, "")
	s := k.openSet(args[1])
	return r.reply(s.sample(r.count), func(e entry) Value { return k.bulk(s.name(e.key)) }, nil)
}

func (k *Keyspace) setOperands(keys [][]byte) []operand {
	operands := make([]operand, len(keys))
	for i, key := range keys {
		operands[i] = operand{k.treeOf(k.openAs(key, KindSet)), 1}
	}
	return operands
}

// cmdSetOperation returns SINTER, SUNION or SDIFF.
func cmdSetOperation(op operation) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		result := op.apply(k.setOperands(args[1:]), sum, math.MaxInt64)
		k.allocate(len(result) * valueBytes)
		members := make([]Value, 0, len(result))
		for _, m := range result {
			members = append(members, k.bulk(m.member))
		}
		return Set(members)
	}
}

// cmdSetStore returns SINTERSTORE, SUNIONSTORE or SDIFFSTORE.
func cmdSetStore(op operation) func(*Keyspace, [][]byte) Value {
	event := "s" + op.storeName()
	return func(k *Keyspace, args [][]byte) Value {
		members := op.apply(k.setOperands(args[2:]), sum, math.MaxInt64)
		k.spend(len(members) * holdWork)
		s := &dict{k.treeOf(k.overwrite(args[1])), KindSet}
		if len(members) <= inlineElements {
			for _, m := range members {
				s.put(entry{key: m.member})
			}
		} else {
			entries := make([]entry, len(members))
			for i, m := range members {
				entries[i].key = m.member
			}
			s.pageEntries(entries)
		}
		s.save()
		k.notifyStore(keyevent.Set, event, s.o)
		return Int(len(members))
	}
}

// overwrite opens and clears the destination of a command that stores its result. The command has made all its checks.
func (k *Keyspace) overwrite(key []byte) *object {
	o := k.open(key)
	k.checkOverwrite(o)
	k.changed = true
	k.clear(o)
	return o
}

const errLimit = "ERR LIMIT can't be negative"

func cmdSInterCard(k *Keyspace, args [][]byte) Value {
	n := intFrom(args[1], 1, errNumKeys)
	if n > int64(len(args)-2) {
		fail("ERR Number of keys can't be greater than number of args")
	}
	var limit int64
	for options := args[2+n:]; len(options) > 0; options = options[2:] {
		if len(options) < 2 || lower(options[0]) != "limit" {
			fail(errSyntax)
		}
		limit = intFrom(options[1], 0, errLimit)
	}
	return Int(len(intersection.apply(k.setOperands(args[2:2+n]), sum, orAll(limit))))
}
