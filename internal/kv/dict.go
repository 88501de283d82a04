package kv

import (
	"bytes"
	"slices"
)

// A hash or a set is in its header up to these sizes. It does not return there when it shrinks.
const (
	inlineBytes    = 4096
	inlineElements = 512
)

// dict is a hash, or a set, whose values are empty. Inline, its entries are in the order in which Valkey returns those of a small
// key. Paged, an entry's key is the name's cursor followed by the name.
type dict struct {
	tree
	kind Kind
}

func (k *Keyspace) openDict(key []byte, kind Kind) *dict {
	return &dict{k.treeOf(k.openAs(key, kind)), kind}
}

// find returns the rank of name, or the rank at which it would be inserted.
func (d *dict) find(name []byte) (rank int, value []byte, found bool) {
	if d.paged {
		return d.seek(appendHashed(nil, name))
	}
	d.k.spend(len(d.inline) / 8)
	for rest := d.inline; len(rest) > 0; rank++ {
		var other []byte
		if other, value, rest = cutEntry(rest); bytes.Equal(other, name) {
			return rank, value, true
		}
	}
	return rank, nil, false
}

func (d *dict) has(name []byte) bool {
	_, _, found := d.find(name)
	return found
}

// put sets an entry and reports whether it is new. It leaves an existing member of a set alone.
func (d *dict) put(name, value []byte) bool {
	rank, _, found := d.find(name)
	switch {
	case found && d.kind == KindSet:
		return false
	case d.paged:
		name = appendHashed(nil, name)
	case d.kind == KindSet:
		rank = d.integerRank(name)
	}
	d.splice(rank, rank+btoi(found), batchOf(name, value))
	if !d.paged && (len(d.inline) > inlineBytes || d.count > inlineElements) {
		d.pageEntries(d.entries())
	}
	return !found
}

// integerRank returns the place of a new member in an inline set: integers ascend, as in an intset, and anything else goes last.
func (d *dict) integerRank(member []byte) int {
	n, isInteger := parseInt(member)
	for rank, rest := 0, d.inline; isInteger && len(rest) > 0; rank++ {
		var other []byte
		other, _, rest = cutEntry(rest)
		var m int64
		if m, isInteger = parseInt(other); isInteger && m > n {
			return rank
		}
	}
	return d.count
}

// pageEntries makes the dict a paged one with the given entries, whose names differ. It changes entries.
func (d *dict) pageEntries(entries []entry) {
	for i := range entries {
		entries[i].key = appendHashed(nil, entries[i].key)
	}
	slices.SortFunc(entries, func(a, b entry) int { return bytes.Compare(a.key, b.key) })
	var b batch
	for _, e := range entries {
		b.add(e.key, e.value)
	}
	d.page(b)
}

// remove deletes an entry and reports whether it existed.
func (d *dict) remove(name []byte) bool {
	rank, _, found := d.find(name)
	if found {
		d.splice(rank, rank+1, batch{})
	}
	return found
}

// name returns the name in an entry's key.
func (d *dict) name(key []byte) []byte { return key[cursorBytes*btoi(d.paged):] }

// each visits all entries until visit returns false.
func (d *dict) each(visit visitor) {
	d.walk(0, d.count, false, func(key, value []byte) bool { return visit(d.name(key), value) })
}

func (d *dict) entries() []entry {
	d.k.spend(d.count * holdWork)
	entries := make([]entry, 0, d.count)
	d.each(func(name, value []byte) bool {
		entries = append(entries, entry{name, value})
		return true
	})
	return entries
}

// replies returns the names, the values or both of all entries.
func (d *dict) replies(names, values bool) []Value {
	replies := make([]Value, 0, min(d.count, inlineElements)*(btoi(names)+btoi(values)))
	d.each(func(name, value []byte) bool {
		if names {
			replies = append(replies, d.k.bulk(name))
		}
		if values {
			replies = append(replies, d.k.bulk(value))
		}
		return true
	})
	return replies
}

func (d *dict) save() { d.k.saveTrees(d.o, d.kind, &d.tree) }

// cmdDictLen returns HLEN or SCARD.
func cmdDictLen(kind Kind) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value { return Int(k.openDict(args[1], kind).count) }
}

// cmdDictHas returns HEXISTS or SISMEMBER.
func cmdDictHas(kind Kind) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value { return Int(btoi(k.openDict(args[1], kind).has(args[2]))) }
}

// cmdDictRemove returns HDEL or SREM.
func cmdDictRemove(kind Kind) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		k.allowSearches(args)
		d, removed := k.openDict(args[1], kind), 0
		for _, name := range args[2:] {
			removed += btoi(d.remove(name))
		}
		if removed > 0 {
			d.save()
		}
		return Int(removed)
	}
}
