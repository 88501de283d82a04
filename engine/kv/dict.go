package kv

import (
	"bytes"
	"slices"

	"tercet.dev/tercet/engine/kv/keyevent"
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

func (k *Keyspace) openSet(key []byte) *dict { return &dict{k.openTree(key, KindSet), KindSet} }

func (d *dict) get(name []byte) (e entry, found bool) {
	if d.paged {
		return d.lookup(d.k.hashed(name))
	}
	_, e, found = d.find(name)
	return e, found
}

// find returns the rank of name in an inline dict and its entry, or the rank at which it would be inserted.
func (d *dict) find(name []byte) (rank int, e entry, found bool) {
	d.k.spend(len(d.inline) / 8)
	for node := d.inline; len(node) > 0; rank++ {
		other, value, rest := cutEntry(node)
		if bytes.Equal(other, name) {
			return rank, entry{other, value, isTagged(node)}, true
		}
		node = rest
	}
	return rank, entry{}, false
}

func (d *dict) has(name []byte) bool {
	_, found := d.get(name)
	return found
}

// put sets an entry, whose key is its name. It leaves an existing member of a set alone. Like remove, it may take effect only with save.
func (d *dict) put(e entry) {
	if d.paged {
		e.key = d.k.hashed(e.key)
		d.stage(e, false)
		return
	}
	rank, _, found := d.find(e.key)
	if d.kind == KindSet {
		if found {
			return
		}
		rank = d.integerRank(e.key)
	}
	if rank == d.count {
		// A leaf in a stored row has no spare capacity, so it is copied first.
		if size := len(d.inline) + e.maxSize(); size > cap(d.inline) {
			d.inline = append(d.k.temp(size+size/2+256), d.inline...)
		}
		d.inline, d.count, d.k.changed = e.appendTo(d.inline), d.count+1, true
	} else {
		d.splice(rank, rank+btoi(found), d.k.batchOf(e))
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
		m, isInteger = parseInt(other)
		if isInteger && m > n {
			return rank
		}
	}
	return d.count
}

// pageEntries makes the dict a paged one with the given entries, whose names differ. It changes entries.
func (d *dict) pageEntries(entries []entry) { d.page(d.k.hashedBatch(entries)) }

// hashedBatch returns entries in the form and the order of a paged dict. It changes entries.
func (k *Keyspace) hashedBatch(entries []entry) batch {
	for i := range entries {
		entries[i].key = appendHashed(nil, entries[i].key)
	}
	slices.SortFunc(entries, func(a, b entry) int { return bytes.Compare(a.key, b.key) })
	var b batch
	for _, e := range entries {
		b.add(k, e)
	}
	return b
}

// remove deletes an entry, if it exists.
func (d *dict) remove(name []byte) {
	if d.paged {
		d.stage(entry{key: d.k.hashed(name)}, true)
	} else if rank, _, found := d.find(name); found {
		d.splice(rank, rank+1, batch{})
	}
}

// resize calls edit for each name, and returns the change of the count. Unless that is 0, it saves the set and sends the event.
func (d *dict) resize(event string, names [][]byte, edit func(name []byte)) int {
	d.allowEdits(len(names))
	before := d.count
	for _, name := range names {
		edit(name)
	}
	d.update()
	if d.count != before {
		d.save()
		d.k.notifyRemoval(keyevent.Set, event, d.o)
	}
	return d.count - before
}

// add adds members to a set and returns how many are new.
func (d *dict) add(members ...[]byte) int {
	return d.resize("sadd", members, func(member []byte) { d.put(entry{key: member}) })
}

// name returns the name in an entry's key.
func (d *dict) name(key []byte) []byte { return key[cursorBytes*btoi(d.paged):] }

// each visits all entries, with their names as keys, until visit returns false.
func (d *dict) each(visit visitor) {
	d.walk(0, d.count, false, func(e entry) bool {
		e.key = d.name(e.key)
		return visit(e)
	})
}

func (d *dict) entries() []entry {
	d.k.spend(d.count * holdWork)
	entries := make([]entry, 0, d.count)
	d.each(func(e entry) bool {
		entries = append(entries, e)
		return true
	})
	return entries
}

func (d *dict) save() { d.k.saveTrees(d.o, d.kind, &d.tree) }
