package script

import (
	"slices"

	lua "github.com/yuin/gopher-lua"
)

const (
	// instanceBytesMax bounds the instances that a VM keeps, together.
	instanceBytesMax = 64 << 20
	// codeByteCost estimates a library's compiled code from its source.
	codeByteCost = 8
	// changesMax bounds an instance's undo log together with the entries that calls have added, for which its tables keep room.
	changesMax = 16 << 10
)

// instance holds what a library's top level has created. The calls of its functions share it, and what
// each changes is undone afterwards.
type instance struct {
	sha       string
	bytes     int
	functions map[string]*entryPoint
	tables    map[*lua.LTable]bool
	undo      []func()
	added     int
}

// entryPoint is a registered function.
type entryPoint struct {
	callback lua.LValue
	// variables are the upvalues that a call can assign to. No operator sees those assignments, so all are
	// restored. They are listed at the first call.
	variables []variable
	listed    bool
}

type variable struct {
	upvalue *lua.Upvalue
	value   lua.LValue
}

// instances holds a VM's instances by the name of their library.
type instances struct {
	byName map[string]*instance
	bytes  int
}

func (s *instances) drop(name string) {
	if in := s.byName[name]; in != nil {
		s.bytes -= in.bytes
		delete(s.byName, name)
	}
}

// grow counts n more bytes for an instance, and drops others, at random, to make room.
func (s *instances) grow(in *instance, n int) {
	in.bytes, s.bytes = in.bytes+n, s.bytes+n
	for name, other := range s.byName {
		if s.bytes <= instanceBytesMax {
			break
		}
		if other != in {
			s.drop(name)
		}
	}
}

// Forget frees what the VM keeps of a library.
func (vm *VM) Forget(library string) {
	vm.m.instances.drop(library)
	vm.m.report(0)
}

// keep stores the instance that the running library's top level has just created.
func (m *machine) keep(in *instance) {
	var callbacks []lua.LValue
	for _, f := range in.functions {
		callbacks = append(callbacks, f.callback)
	}
	in.tables = map[*lua.LTable]bool{}
	for v := range reachable(callbacks...) {
		if t, ok := v.(*lua.LTable); ok {
			in.tables[t] = true
		} else {
			detach(v.(*lua.LFunction))
		}
	}
	m.instances.drop(m.script.Library)
	m.instances.byName[m.script.Library] = in
	m.instances.grow(in, m.heap.allocated+codeByteCost*(m.script.sourceBytes+m.registeredBytes))
}

// enter prepares the call of the requested function in a kept instance.
func (m *machine) enter(in *instance) {
	f := in.functions[m.req.Function]
	if f == nil {
		return
	}
	if !f.listed {
		f.variables, f.listed = m.script.assignable(f.callback), true
		m.instances.grow(in, len(f.variables)*upvalueCost)
	}
	m.instance, m.entry, m.callback = in, f, f.callback
}

// leave undoes what the run has changed in its instance.
func (m *machine) leave() {
	in := m.instance
	if in == nil {
		return
	}
	for _, undo := range slices.Backward(in.undo) {
		undo()
	}
	in.undo = nil
	for _, v := range m.entry.variables {
		v.upvalue.SetValue(v.value)
	}
	if in.bytes > instanceBytesMax {
		m.instances.drop(m.script.Library)
	}
}

// kept reports whether a change to t must be undone.
func (m *machine) kept(t *lua.LTable) bool { return m.instance != nil && m.instance.tables[t] }

// record adds to the undo log. The log is not charged to the run, and keeps its values alive. So a large
// run gives the instance up, and the next call runs the top level again.
func (m *machine) record(undo func()) {
	in := m.instance
	in.undo = append(in.undo, undo)
	if len(in.undo)+in.added > changesMax || m.heap.allocated-m.loadedBytes > retainedBytesMax {
		m.instances.drop(m.script.Library)
		m.instance, in.undo = nil, nil
	}
}

// recordSlot precedes a store to index i of t's array, or appends from there on.
func (m *machine) recordSlot(table *lua.LTable, i int) {
	t := fieldsOf(table)
	if i <= len(t.array) {
		old := t.array[i-1]
		m.record(func() { t.array[i-1] = old })
		return
	}
	m.instance.added++
	m.record(func() { t.array = slices.Delete(t.array, i-1, len(t.array)) })
}

// recordEntry precedes a store to t's hash part.
func (m *machine) recordEntry(table *lua.LTable, key lua.LValue) {
	t := fieldsOf(table)
	old, keys := table.RawGetH(key), len(t.keys)
	if at := t.position(key); at >= 0 {
		key = t.keys[at] // the run's string may be part of a large request
	} else {
		m.instance.added++
	}
	m.record(func() {
		t.store(key, old)
		if len(t.keys) > keys {
			delete(t.k2i, key)
			t.keys = slices.Delete(t.keys, keys, len(t.keys))
		}
	})
}

// reachable returns the functions and writable tables that can be reached from the values.
func reachable(values ...lua.LValue) map[lua.LValue]bool {
	seen := map[lua.LValue]bool{}
	for len(values) > 0 {
		value := values[len(values)-1]
		values = values[:len(values)-1]
		switch v := value.(type) {
		case *lua.LTable:
			if t := fieldsOf(v); !seen[v] && !isReadOnly(v) {
				seen[v] = true
				values = append(append(values, t.Metatable), t.array...)
				for _, key := range t.keys {
					values = append(values, key, v.RawGetH(key))
				}
			}
		case *lua.LFunction:
			if !seen[v] && !v.IsG {
				seen[v] = true
				for _, upvalue := range v.Upvalues {
					values = append(values, upvalue.Value())
				}
			}
		}
	}
	return seen
}

// assignable returns the existing upvalues that a call may assign to.
func (s *Script) assignable(callback lua.LValue) (variables []variable) {
	listed := map[*lua.Upvalue]bool{}
	for v := range reachable(callback) {
		f, ok := v.(*lua.LFunction)
		if !ok {
			continue
		}
		for i, upvalue := range f.Upvalues {
			if !listed[upvalue] && s.unstable[f.Proto.DbgUpvalues[i]] {
				listed[upvalue], variables = true, append(variables, variable{upvalue, upvalue.Value()})
			}
		}
	}
	return variables
}
