package script

import (
	"runtime"
	"sync/atomic"

	lua "github.com/yuin/gopher-lua"
)

// stackCost is the initial size of a lua.LState's stack.
const stackCost = 64 << 10

var memoryInUse atomic.Int64

// MemoryInUse estimates the bytes of the process's compiled scripts, VMs, loaded libraries and running scripts.
func MemoryInUse() int64 { return memoryInUse.Load() }

// gauge is one object's part of MemoryInUse.
type gauge struct{ bytes atomic.Int64 }

// newGauge returns a gauge that counts until its owner is collected.
func newGauge[T any](owner *T) *gauge {
	g := new(gauge)
	runtime.AddCleanup(owner, func(g *gauge) { g.set(0) }, g)
	return g
}

func (g *gauge) set(bytes int) {
	if n := int64(bytes); n != g.bytes.Load() {
		memoryInUse.Add(n - g.bytes.Swap(n))
	}
}

// report updates the VM's gauge, with n bytes that are about to be allocated.
func (m *machine) report(n int) {
	m.gauge.set(len(m.states)*stackCost + m.instances.bytes + m.heap.used + n)
}

// protoBytes returns the size of a compiled function without its inner functions, and codeBytes that with them.
func protoBytes(p *lua.FunctionProto) int {
	n := protoCost + 12*len(p.Code) + slotCost*len(p.Constants)
	for _, constant := range p.Constants {
		if s, ok := constant.(lua.LString); ok {
			n += len(s)
		}
	}
	return n
}

func codeBytes(p *lua.FunctionProto) int {
	n := protoBytes(p)
	for _, inner := range p.FunctionPrototypes {
		n += codeBytes(inner)
	}
	return n
}
