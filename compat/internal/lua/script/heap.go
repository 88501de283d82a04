package script

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"unsafe"

	lua "github.com/yuin/gopher-lua"

	"tercet.dev/tercet/internal/budget"
)

// What a script is charged for an allocation, in bytes. The figures approximate gopher-lua's structures.
const (
	tableCost   = 128
	slotCost    = 48  // an element of a table's array, or a string's header
	hashCost    = 256 // a table's hash part
	entryCost   = 256 // an entry of the hash part, which is kept in two maps and a slice
	closureCost = 128
	upvalueCost = 64
	protoCost   = 1 << 10
)

// blockBytesMin is the size from which a string's allocation is counted once, however many values and substrings share it.
const blockBytesMin = 256

// heap accounts for the memory of a run. Go cannot attribute live memory to a script, so allocations are charged before they
// are made, and a mark phase over the script's values corrects the sum from time to time.
type heap struct {
	// used is what the last mark phase found, plus the charges since. Another runs when used exceeds markAt.
	used, markAt int
	// allocated is the sum of all charges.
	allocated int
	// calls numbers the library calls. pending is what the latest has allocated, which only Go variables may refer to.
	calls, pending int
	blocks         []block
	// grant covers the latest large allocation, until the next call.
	grant budget.Grant
}

// block is the allocation of a long string.
type block struct {
	bytes  string
	call   int
	marked bool
}

func address(s string) uintptr { return uintptr(unsafe.Pointer(unsafe.StringData(s))) }

// beginCall declares that all the script's values are reachable from its stacks.
func (h *heap) beginCall() {
	h.calls, h.pending = h.calls+1, 0
	h.grant.Release()
}

func (h *heap) track(s string) {
	if len(s) >= blockBytesMin {
		h.blocks = append(h.blocks, block{bytes: s, call: h.calls})
	}
}

// charge counts n bytes that are about to be allocated.
func (m *machine) charge(n int) {
	h := &m.heap
	if n > h.markAt-h.used {
		h.used = m.mark() + h.pending
		if n > m.limit.memory-h.used {
			m.abort(fmt.Errorf("%w of %d MiB of memory", ErrLimit, m.limit.memory>>20))
		}
		// The interval grows with the heap, so that marking takes a constant share of the work.
		live := h.used + n
		h.markAt = live + max(min(live, m.limit.memory-live), m.markInterval())
	}
	if h.allocated%budget.Step+n >= budget.Step {
		m.fit(n)
		m.report(n)
	}
	h.used, h.pending, h.allocated = h.used+n, h.pending+n, h.allocated+n
	m.work(n / allocateRate)
}

// fit aborts the run unless the process can allocate n more bytes.
func (m *machine) fit(n int) {
	if m.heap.grant.Reserve(budget.Buffer(n)) != nil {
		m.abort(fmt.Errorf("OOM the script needs more memory than the node has left of its %d MiB", budget.ProcessLimit()>>20))
	}
}

// markInterval is the least that is allocated between two mark phases, and so the most by which a run can exceed its limit.
func (m *machine) markInterval() int { return m.limit.memory / 16 }

// pin is put on the stack by a library function that holds memory while it calls back into Lua. Scripts never see it.
type pin struct {
	bytes  int
	values []lua.LValue
}

func (*pin) String() string       { return "pin" }
func (*pin) Type() lua.LValueType { return lua.LTUserData }

// marker sums the sizes of reachable values.
type marker struct {
	*machine
	seen  map[unsafe.Pointer]struct{}
	queue []lua.LValue
	bytes int
}

// mark returns the size of the values that the script can reach, and forgets the other blocks.
func (m *machine) mark() int {
	h := &m.heap
	m.recycled.forgetTables()
	if h.allocated > instanceBytesMax {
		m.entryPoints = nil // they will not be kept, and are not counted
	}
	slices.SortFunc(h.blocks, func(a, b block) int { return cmp.Compare(address(a.bytes), address(b.bytes)) })
	k := marker{machine: m, seen: map[unsafe.Pointer]struct{}{}}
	for _, L := range m.states[:m.pcalls+1] {
		k.values(stackOf(L))
	}
	k.value(m.globals.RawGetString("KEYS"))
	k.value(m.globals.RawGetString("ARGV"))
	k.value(m.callback)
	k.text(asString(m.tail))
	for v := range m.addresses {
		k.bytes += entryCost
		k.value(v)
	}
	for len(k.queue) > 0 {
		v := k.queue[len(k.queue)-1]
		k.queue = k.queue[:len(k.queue)-1]
		k.children(v)
	}
	h.blocks = slices.DeleteFunc(h.blocks, func(b block) bool { return !b.marked && b.call != h.calls })
	for i := range h.blocks {
		h.blocks[i].marked = false
	}
	return k.bytes
}

func (k *marker) first(p unsafe.Pointer) bool {
	n := len(k.seen)
	k.seen[p] = struct{}{}
	return len(k.seen) > n
}

func (k *marker) values(values []lua.LValue) {
	for _, v := range values {
		k.value(v)
	}
}

func (k *marker) value(value lua.LValue) {
	k.work(1)
	switch v := value.(type) {
	case lua.LString:
		k.text(string(v))
	case *lua.LTable:
		if !isReadOnly(v) && k.first(unsafe.Pointer(v)) {
			k.queue = append(k.queue, v)
		}
	case *lua.LFunction:
		if k.first(unsafe.Pointer(v)) {
			k.queue = append(k.queue, v)
		}
	case *pin:
		k.bytes += v.bytes
		k.values(v.values)
	}
}

// text counts a string. A long one outside all blocks is a constant or an argument, which other limits bound.
func (k *marker) text(s string) {
	blocks, at := k.heap.blocks, address(s)
	i := sort.Search(len(blocks), func(i int) bool { return address(blocks[i].bytes) > at }) - 1
	if i < 0 || at-address(blocks[i].bytes) >= uintptr(len(blocks[i].bytes)) {
		k.bytes += min(len(s), blockBytesMin)
	} else if !blocks[i].marked {
		blocks[i].marked = true
		k.bytes += len(blocks[i].bytes)
	}
}

func (k *marker) children(value lua.LValue) {
	k.work(8)
	switch v := value.(type) {
	case *lua.LTable:
		t := fieldsOf(v)
		k.bytes += tableCost + len(t.array)*slotCost + hashBytes(len(t.keys))
		k.value(t.Metatable)
		k.values(t.array)
		k.values(t.keys)
		for _, v := range t.strdict {
			k.value(v)
		}
		for _, v := range t.dict {
			k.value(v)
		}
	case *lua.LFunction:
		k.bytes += closureCost + len(v.Upvalues)*upvalueCost
		for _, upvalue := range v.Upvalues {
			if upvalue != nil && upvalue.IsClosed() { // An open one is on a stack.
				k.value(upvalue.Value())
			}
		}
		k.proto(v.Proto)
	}
}

func (k *marker) proto(p *lua.FunctionProto) {
	if p == nil || !k.first(unsafe.Pointer(p)) {
		return
	}
	k.work(8 + len(p.Constants))
	k.bytes += protoBytes(p)
	for _, inner := range p.FunctionPrototypes {
		k.proto(inner)
	}
}

// hashBytes is the cost of a hash part.
func hashBytes(entries int) int {
	if entries == 0 {
		return 0
	}
	return hashCost + entries*entryCost
}
