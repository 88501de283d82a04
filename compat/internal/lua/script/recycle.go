package script

import (
	lua "github.com/yuin/gopher-lua"

	"tercet.dev/tercet/engine/kv"
)

const (
	// recycledBytesMax is the allocation of a run up to which it uses recycled memory.
	recycledBytesMax = 64 << 10
	// recycledSlotsMax bounds the array and the hash part that a recycled table keeps.
	recycledSlotsMax = 64
)

// recycler holds the first tables and string headers of a run. Only the values of a library's top
// level outlive their run, so the next one reuses all others.
type recycler struct {
	tables  []*lua.LTable
	used    int
	strings []lua.LString
	items   []kv.Value
}

func (m *machine) recycles() bool { return m.heap.allocated <= recycledBytesMax && !m.loading }

// emptyTable returns a table with room for slots elements.
func (m *machine) emptyTable(slots int) (t *lua.LTable) {
	if r := &m.recycled; !m.recycles() {
		t = &lua.LTable{Metatable: lua.LNil}
	} else {
		if r.used == len(r.tables) {
			r.tables = append(r.tables, &lua.LTable{Metatable: lua.LNil})
		}
		t = r.tables[r.used]
		r.used++
	}
	if f := fieldsOf(t); f.array == nil || cap(f.array) < slots {
		f.array = make([]lua.LValue, 0, slots)
	}
	return t
}

// stringValue is lua.LString(s), usually without the allocation of a header.
func (m *machine) stringValue(s string) lua.LValue {
	r := &m.recycled
	if len(r.strings) == cap(r.strings) || !m.recycles() {
		return lua.LString(s)
	}
	r.strings = append(r.strings, lua.LString(s))
	return stringAt(&r.strings[len(r.strings)-1])
}

// emptyItems returns an empty slice with room for n items of the script's reply.
func (m *machine) emptyItems(n int) []kv.Value {
	r := &m.recycled
	at := len(r.items)
	if !m.req.Transient || n >= cap(r.items)-at || !m.recycles() {
		return make([]kv.Value, 0, n)
	}
	r.items = r.items[:at+n]
	return r.items[at : at : at+n]
}

// forgetTables lets the garbage collector have the tables, which may have grown since.
func (r *recycler) forgetTables() { r.tables, r.used = nil, 0 }

// reset takes back what the last run has used.
func (r *recycler) reset() {
	if r.strings == nil {
		r.strings, r.items = make([]lua.LString, 0, 256), make([]kv.Value, 0, 64)
	}
	for _, table := range r.tables[:r.used] {
		t := fieldsOf(table)
		if max(cap(t.array), len(t.keys)) > recycledSlotsMax {
			*t = tableFields{}
		}
		clear(t.array[:cap(t.array)])
		if len(t.keys) > 0 {
			clear(t.keys)
			clear(t.strdict)
		}
		*t = tableFields{Metatable: lua.LNil, array: t.array[:0], strdict: t.strdict, keys: t.keys[:0]}
	}
	clear(r.strings)
	clear(r.items)
	r.used, r.strings, r.items = 0, r.strings[:0], r.items[:0]
}
