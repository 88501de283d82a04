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

// put sets an entry. It leaves an existing member of a set alone. Like remove, it may take effect only with save.
func (d *dict) put(name, value []byte) {
	if d.paged {
		d.stage(appendHashed(nil, name), value, false)
		return
	}
	rank, _, found := d.find(name)
	if d.kind == KindSet {
		if found {
			return
		}
		rank = d.integerRank(name)
	}
	if rank == d.count {
		// A leaf in a stored row has no spare capacity, so the first append copies it.
		d.inline, d.count, d.k.changed = appendEntry(d.inline, name, value), d.count+1, true
	} else {
		d.splice(rank, rank+btoi(found), batchOf(name, value))
	}
	if len(d.inline) > inlineBytes || d.count > inlineElements {
		d.pageEntries(d.entries())
	}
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

// remove deletes an entry, if it exists.
func (d *dict) remove(name []byte) {
	if d.paged {
		d.stage(appendHashed(nil, name), nil, true)
	} else if rank, _, found := d.find(name); found {
		d.splice(rank, rank+1, batch{})
	}
}

// resize calls edit for each name, and returns the change of the count. It saves the dict unless that is 0.
func (d *dict) resize(names [][]byte, edit func(name []byte)) int {
	d.allowEdits(len(names))
	before := d.count
	for _, name := range names {
		edit(name)
	}
	if d.update(); d.count != before {
		d.save()
	}
	return d.count - before
}

// add adds members to a set and returns how many are new.
func (d *dict) add(members ...[]byte) int {
	return d.resize(members, func(member []byte) { d.put(member, nil) })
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
		d := k.openDict(args[1], kind)
		return Int(-d.resize(args[2:], d.remove))
	}
}
