package script

import (
	"math"
	"slices"
	"sort"

	lua "github.com/yuin/gopher-lua"
)

// sparseKey stands for a positive integer key in a table's hash part. gopher-lua would store the number itself in the array,
// after filling the array up to it. Here the array grows only by appending. Scripts never see a sparseKey.
type sparseKey int

func (k sparseKey) String() string     { return formatNumber(float64(k)) }
func (sparseKey) Type() lua.LValueType { return lua.LTNumber }

// arraySize returns the size of t's array, trailing nils included.
func arraySize(t *lua.LTable) int { return len(fieldsOf(t).array) }

// positiveIndex returns key as an int if it is a positive integer.
func positiveIndex(key lua.LValue) (int, bool) {
	f, ok := key.(lua.LNumber)
	if !ok || !(f >= 1 && f <= 1<<53) {
		return 0, false
	}
	return int(f), lua.LNumber(int(f)) == f
}

func (c call) newTable(slots int) *lua.LTable {
	c.charge(tableCost + slots*slotCost)
	c.work(tableWork)
	return c.emptyTable(slots)
}

func (c call) field(name, value lua.LValue) *lua.LTable {
	t := c.newTable(0)
	c.setHashed(t, name, value)
	return t
}

// hashing charges for the use of a key in a map.
func (m *meter) hashing(key lua.LValue) {
	if s, ok := key.(lua.LString); ok && len(s) >= compareRate {
		m.spent += len(s) / compareRate
		m.check()
	}
}

func getIndex(t *lua.LTable, i int) lua.LValue {
	if v := t.RawGetInt(i); v != lua.LNil {
		return v
	}
	if i < 1 {
		return t.RawGetH(lua.LNumber(i))
	}
	return getSparse(t, i)
}

// getSparse looks a positive index up in the hash part. Every append does, so a small hash part is
// searched first, which needs neither a hash nor an allocation.
func getSparse(t *lua.LTable, i int) lua.LValue {
	isKey := func(key lua.LValue) bool { k, ok := key.(sparseKey); return ok && int(k) == i }
	if keys := fieldsOf(t).keys; len(keys) <= unindexedKeysMax && !slices.ContainsFunc(keys, isKey) {
		return lua.LNil
	}
	return t.RawGetH(sparseKey(i))
}

func (m *meter) rawGet(t *lua.LTable, key lua.LValue) lua.LValue {
	if i, ok := positiveIndex(key); ok {
		return getIndex(t, i)
	}
	m.hashing(key)
	return t.RawGetH(key)
}

func (c call) checkWritable(t *lua.LTable) {
	if !isReadOnly(t) {
		return
	}
	level := 0 // Valkey gives the position of an assignment, but not that of a call such as rawset.
	if c.name == "set" || c.name == "global" {
		level = 1
	}
	c.raiseAt(level, "Attempt to modify a readonly table")
}

// setIndex requires that t is writable.
func (c call) setIndex(t *lua.LTable, i int, value lua.LValue) {
	switch size := arraySize(t); {
	case i < 1:
		c.setHashed(t, lua.LNumber(i), value)
	case i <= size:
		if c.kept(t) {
			c.recordSlot(t, i)
		}
		t.RawSetInt(i, value)
	case i > size+1 || value == lua.LNil || getSparse(t, i) != lua.LNil:
		// An existing key stays where it is, because a traversal may assign to it.
		c.setHashed(t, sparseKey(i), value)
	default:
		if c.kept(t) {
			c.recordSlot(t, i)
		}
		for value != lua.LNil {
			c.push(fieldsOf(t), value)
			i++
			value = getSparse(t, i)
			if value != lua.LNil {
				c.setHashed(t, sparseKey(i), lua.LNil)
			}
		}
	}
}

// push appends to the array. It copies a long one in slices.
func (c call) push(t *tableFields, value lua.LValue) {
	c.charge(slotCost)
	const slots = sliceBytes / 16
	if n := len(t.array); n == cap(t.array) && n > slots {
		c.fit(16 * (n + n/2))
		grown := make([]lua.LValue, 0, n+n/2)
		for part := range slices.Chunk(t.array, slots) {
			grown = append(grown, part...)
			c.check()
		}
		t.array = grown
	}
	t.array = append(t.array, value)
}

// unindexedKeysMax is the number of keys up to which a linear search replaces tableFields.k2i.
const unindexedKeysMax = 16

// position returns the index of key in t.keys, or -1.
func (t *tableFields) position(key lua.LValue) int {
	if t.k2i == nil {
		return slices.Index(t.keys, key)
	}
	if i, ok := t.k2i[key]; ok {
		return i
	}
	return -1
}

func (c call) setHashed(table *lua.LTable, key, value lua.LValue) {
	t := fieldsOf(table)
	c.hashing(key)
	c.work(2)
	if c.kept(table) {
		c.recordEntry(table, key)
	}
	if value != lua.LNil && t.position(key) < 0 {
		c.addKey(t, key)
	}
	t.store(key, value)
}

func (t *tableFields) store(key, value lua.LValue) {
	if s, ok := key.(lua.LString); ok {
		store(&t.strdict, string(s), value)
	} else {
		store(&t.dict, key, value)
	}
}

func store[K comparable](entries *map[K]lua.LValue, key K, value lua.LValue) {
	switch {
	case value == lua.LNil:
		delete(*entries, key)
	case *entries == nil:
		*entries = map[K]lua.LValue{key: value}
	default:
		(*entries)[key] = value
	}
}

func (c call) addKey(t *tableFields, key lua.LValue) {
	c.charge(hashBytes(len(t.keys)+1) - hashBytes(len(t.keys)))
	c.work(entryWork)
	t.keys = append(t.keys, key)
	if t.k2i == nil && len(t.keys) > unindexedKeysMax {
		t.k2i = make(map[lua.LValue]int, 2*unindexedKeysMax)
	}
	for i := len(t.k2i); t.k2i != nil && i < len(t.keys); i++ {
		t.k2i[t.keys[i]] = i
	}
}

func (c call) rawSet(t *lua.LTable, key, value lua.LValue) {
	c.checkWritable(t)
	if i, ok := positiveIndex(key); ok {
		c.setIndex(t, i, value)
		return
	}
	if key == lua.LNil {
		c.fail("table index is nil")
	}
	if f, ok := key.(lua.LNumber); ok && math.IsNaN(float64(f)) {
		c.fail("table index is NaN")
	}
	c.setHashed(t, key, value)
}

// length returns a border: an index that is 0 or has a value, and whose successor has none.
func length(t *lua.LTable) int {
	present, absent := 0, arraySize(t)
	if absent == 0 || t.RawGetInt(absent) != lua.LNil {
		present, absent = absent, absent+1
		for absent <= 1<<53 && getIndex(t, absent) != lua.LNil {
			present, absent = absent, 2*absent
		}
	}
	return present + sort.Search(absent-present-1, func(i int) bool { return getIndex(t, present+1+i) == lua.LNil })
}

// next returns the entry after key: the array in order, then the other keys in the order of their first insertion.
func (m *meter) next(table *lua.LTable, key lua.LValue) (lua.LValue, lua.LValue) {
	t := fieldsOf(table)
	slot, entry := 0, 0
	if i, ok := positiveIndex(key); ok && i <= len(t.array) {
		slot = i
	} else if key != lua.LNil {
		if ok {
			key = sparseKey(i)
		}
		m.hashing(key)
		slot, entry = len(t.array), t.position(key)+1
	}
	for ; slot < len(t.array); slot++ {
		m.work(1)
		if value := t.array[slot]; value != lua.LNil {
			return integer(slot + 1), value
		}
	}
	for _, key := range t.keys[entry:] {
		m.work(4)
		m.hashing(key)
		if value := table.RawGetH(key); value != lua.LNil {
			if i, ok := key.(sparseKey); ok {
				key = integer(int(i))
			}
			return key, value
		}
	}
	return lua.LNil, lua.LNil
}

// entries iterates over t in the order of next.
func (c call) entries(t *lua.LTable) func(yield func(key, value lua.LValue) bool) {
	return func(yield func(key, value lua.LValue) bool) {
		key, value := c.next(t, lua.LNil)
		for key != lua.LNil && yield(key, value) {
			key, value = c.next(t, key)
		}
	}
}

// shape returns the number of t's keys and the largest of them. ok is false unless all are positive integers.
func (c call) shape(t *lua.LTable) (count, largest int, ok bool) {
	ok = true
	for key := range c.entries(t) {
		i, isIndex := positiveIndex(key)
		count, largest, ok = count+1, max(largest, i), ok && isIndex
	}
	return count, largest, ok
}
