package script

import (
	"math"
	"reflect"
	"sort"

	lua "github.com/yuin/gopher-lua"
)

// sparseKey stands for a positive integer key in a table's hash part. gopher-lua would store the number itself in the array,
// after filling the array up to it. Here the array grows only by appending. Scripts never see a sparseKey.
type sparseKey int

func (k sparseKey) String() string     { return formatNumber(float64(k)) }
func (sparseKey) Type() lua.LValueType { return lua.LTNumber }

var arrayField = func() int {
	field, ok := reflect.TypeFor[lua.LTable]().FieldByName("array")
	if !ok {
		panic("script: lua.LTable has no field named array")
	}
	return field.Index[0]
}()

// arraySize returns the size of t's array, trailing nils included. gopher-lua has no method for it.
func arraySize(t *lua.LTable) int { return reflect.ValueOf(t).Elem().Field(arrayField).Len() }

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
	// Without these hints, gopher-lua reserves 32 elements for the first one.
	return c.CreateTable(max(slots, 2), 1)
}

// field returns a table with one field.
func (c call) field(name string, value lua.LValue) *lua.LTable {
	c.charge(tableCost + entryCost)
	t := c.CreateTable(0, 1)
	t.RawSetString(name, value)
	return t
}

func getIndex(t *lua.LTable, i int) lua.LValue {
	if v := t.RawGetInt(i); v != lua.LNil {
		return v
	}
	if i < 1 {
		return t.RawGetH(lua.LNumber(i))
	}
	return t.RawGetH(sparseKey(i))
}

func rawGet(t *lua.LTable, key lua.LValue) lua.LValue {
	if i, ok := positiveIndex(key); ok {
		return getIndex(t, i)
	}
	return t.RawGet(key)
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
		t.RawSetInt(i, value)
	case i > size+1 || value == lua.LNil || t.RawGetH(sparseKey(i)) != lua.LNil:
		// An existing key stays where it is, because a traversal may assign to it.
		c.setHashed(t, sparseKey(i), value)
	default:
		for value != lua.LNil {
			c.charge(slotCost)
			t.RawSetInt(i, value)
			i++
			if value = t.RawGetH(sparseKey(i)); value != lua.LNil {
				t.RawSetH(sparseKey(i), lua.LNil)
			}
		}
	}
}

func (c call) setHashed(t *lua.LTable, key, value lua.LValue) {
	if t.RawGetH(key) == lua.LNil {
		if value == lua.LNil {
			return
		}
		c.charge(entryCost)
	}
	t.RawSetH(key, value)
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
func next(t *lua.LTable, key lua.LValue) (lua.LValue, lua.LValue) {
	if i, ok := positiveIndex(key); ok && i > arraySize(t) {
		key = sparseKey(i)
	}
	key, value := t.Next(key)
	if i, ok := key.(sparseKey); ok {
		key = integer(int(i))
	}
	return key, value
}

// entries iterates over t in the order of next.
func (c call) entries(t *lua.LTable) func(yield func(key, value lua.LValue) bool) {
	return func(yield func(key, value lua.LValue) bool) {
		c.work(1)
		for key, value := next(t, lua.LNil); key != lua.LNil && yield(key, value); key, value = next(t, key) {
			c.work(1)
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
