package script

import (
	"fmt"
	"math"
	"unsafe"

	lua "github.com/yuin/gopher-lua"
)

// call is an invocation of a library function. Arguments are numbered from 1.
type call struct {
	*lua.LState
	*machine
	name string
}

// function wraps a library function, which returns the number of results it pushed. The wrapper has no state, so all VMs share it.
func function(name string, f func(call) int) *lua.LFunction {
	return &lua.LFunction{IsG: true, GFunction: func(L *lua.LState) int {
		m := L.Context().(*machine)
		m.heap.beginCall()
		m.work(libraryCallWork + L.GetTop())
		return f(call{L, m, name})
	}}
}

func (c call) result(values ...lua.LValue) int {
	for _, v := range values {
		c.Push(v)
	}
	return len(values)
}

// invoke calls f and returns its first result.
func (c call) invoke(f lua.LValue, args ...lua.LValue) lua.LValue {
	c.Push(f)
	c.Call(c.result(args...), 1)
	v := c.Get(-1)
	c.Pop(1)
	return v
}

func (c call) buffer() buffer { return buffer{machine: c.machine} }

func (c call) badArgument(n int, why string) {
	c.fail("bad argument #%d to '%s' (%s)", n, c.name, why)
}

func (c call) badType(n int, want string) {
	got := "no value"
	if n <= c.GetTop() {
		got = c.Get(n).Type().String()
	}
	c.badArgument(n, fmt.Sprintf("%s expected, got %s", want, got))
}

func (c call) anyArg(n int) lua.LValue {
	if n > c.GetTop() {
		c.badArgument(n, "value expected")
	}
	return c.Get(n)
}

func (c call) tableArg(n int) *lua.LTable {
	t, ok := c.Get(n).(*lua.LTable)
	if !ok {
		c.badType(n, "table")
	}
	return t
}

func (c call) stringArg(n int) string {
	s, ok := c.toString(c.Get(n))
	if !ok {
		c.badType(n, "string")
	}
	return s
}

func (c call) numberArg(n int) float64 {
	f, ok := c.toNumber(c.Get(n))
	if !ok {
		c.badType(n, "number")
	}
	return f
}

// intArg saturates at 2^53, so that the sum of two arguments cannot overflow.
func (c call) intArg(n int) int {
	f := c.numberArg(n)
	if math.IsNaN(f) {
		return 0
	}
	return int(max(-1<<53, min(f, 1<<53)))
}

func (c call) optionalInt(n, otherwise int) int {
	if c.Get(n) == lua.LNil {
		return otherwise
	}
	return c.intArg(n)
}

func (c call) optionalString(n int, otherwise string) string {
	if c.Get(n) == lua.LNil {
		return otherwise
	}
	return c.stringArg(n)
}

// asString returns a string that shares b, which must not change while the string is in use.
func asString(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

// asBytes returns the bytes of s, which must not be written to. The result is not nil.
func asBytes(s string) []byte {
	if s == "" {
		return []byte{}
	}
	return unsafe.Slice(unsafe.StringData(s), len(s))
}
