package script

import (
	"fmt"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"

	"tercet.dev/tercet/internal/limits"
)

var baseFunctions = functions{
	"assert":         baseAssert,
	"collectgarbage": baseCollectGarbage,
	"error":          baseError,
	"gcinfo":         func(c call) int { return c.result(integer(c.heap.used >> 10)) },
	"getmetatable":   baseGetMetatable,
	"ipairs":         func(c call) int { return c.result(ipairsIterator, c.tableArg(1), integer(0)) },
	"loadstring":     baseLoadString,
	"next":           baseNext,
	"pairs":          func(c call) int { return c.result(pairsIterator, c.tableArg(1), lua.LNil) },
	"pcall":          basePCall,
	"rawequal":       func(c call) int { return c.boolean(c.rawEqual(c.anyArg(1), c.anyArg(2))) },
	"rawget":         func(c call) int { return c.result(c.rawGet(c.tableArg(1), c.anyArg(2))) },
	"rawset":         func(c call) int { c.rawSet(c.tableArg(1), c.anyArg(2), c.anyArg(3)); return c.result(c.Get(1)) },
	"select":         baseSelect,
	"setmetatable":   baseSetMetatable,
	"tonumber":       baseToNumber,
	"tostring":       baseToString,
	"type":           func(c call) int { return c.result(typeNames[c.anyArg(1).Type()]) },
	"unpack":         baseUnpack,
	"xpcall":         baseXPCall,
}

var typeNames = func() (names [lua.LTChannel]lua.LValue) {
	for t := range lua.LTChannel {
		names[t] = lua.LString(t.String())
	}
	return names
}()

var pairsIterator = function("next", baseNext)

var ipairsIterator = function("ipairs", func(c call) int {
	i := c.intArg(2) + 1
	if v := getIndex(c.tableArg(1), i); v != lua.LNil {
		return c.result(integer(i), v)
	}
	return 0
})

func baseNext(c call) int {
	key, value := c.next(c.tableArg(1), c.Get(2))
	if key == lua.LNil {
		return c.result(lua.LNil)
	}
	return c.result(key, value)
}

func baseAssert(c call) int {
	if lua.LVIsFalse(c.anyArg(1)) {
		c.raiseAt(1, c.optionalString(2, "assertion failed!"))
	}
	return c.GetTop()
}

// baseCollectGarbage collects nothing. Its count is the memory that the script is charged for.
func baseCollectGarbage(c call) int {
	if c.optionalString(1, "collect") == "count" {
		return c.result(lua.LNumber(c.heap.used) / 1024)
	}
	return c.result(integer(0))
}

func baseError(c call) int {
	level := c.optionalInt(2, 1)
	if message, ok := toString(c.Get(1)); ok && level > 0 {
		c.raiseAt(level, message)
	}
	c.raise(c.Get(1))
	return 0
}

func baseGetMetatable(c call) int {
	if t, ok := c.anyArg(1).(*lua.LTable); ok && isReadOnly(t) {
		return c.result(lua.LNil)
	}
	return c.result(c.GetMetatable(c.Get(1)))
}

func baseSetMetatable(c call) int {
	t, meta := c.tableArg(1), c.Get(2)
	if c.GetTop() < 2 || meta != lua.LNil && meta.Type() != lua.LTTable {
		c.badArgument(2, "nil or table expected")
	}
	c.checkWritable(t)
	if c.GetMetaField(t, "__metatable") != lua.LNil {
		c.fail("cannot change a protected metatable")
	}
	if old := t.Metatable; c.kept(t) {
		c.record(func() { t.Metatable = old })
	}
	t.Metatable = meta
	return c.result(t)
}

// What loadstring is charged for a chunk and for each byte of it.
const (
	chunkCost, sourceByteCost = 8 << 10, 256
	chunkWork, sourceByteWork = 2000, 64
)

func baseLoadString(c call) int {
	source := c.stringArg(1)
	if len(source) > limits.ScriptBytesMax {
		return c.result(lua.LNil, lua.LString(fmt.Sprintf("chunk exceeds the limit of %d bytes", limits.ScriptBytesMax)))
	}
	c.charge(chunkCost + len(source)*sourceByteCost)
	// The compiler's search for constants is quadratic, up to searchesMax.
	c.work(chunkWork + len(source)*sourceByteWork + min(len(source)*len(source)/64, searchesMax/2))
	name := c.optionalString(2, source)
	if strings.HasPrefix(name, "=") || strings.HasPrefix(name, "@") {
		name = fmt.Sprintf("%.60s", name[1:])
	} else {
		name = fmt.Sprintf(`[string "%.43s"]`, name)
	}
	main, err := compile(source, name, nil)
	if err != nil {
		return c.result(lua.LNil, lua.LString(err.Error()))
	}
	return c.result(c.NewFunctionFromProto(main))
}

// try calls the first n values on the stack, a function and its arguments. It returns the error value, or nil after it has
// replaced the stack with true and the results.
//
// The call runs on a lua.LState of its own, because an error closes all the upvalues of a state, also those of the callers.
func (c call) try(n int) lua.LValue {
	if c.pcalls == limits.ScriptPCallDepthMax {
		return lua.LString("C stack overflow")
	}
	inner := c.state(c.pcalls + 1)
	// Pushing must not fail outside the protected call.
	if n >= inner.Options.RegistryMaxSize {
		return lua.LString("stack overflow")
	}
	c.checkResults(n, "arguments")
	inner.SetTop(0)
	inner.Push(protected)
	for i := 1; i <= n; i++ {
		inner.Push(c.Get(i))
	}
	c.pcalls++
	failure := protect(inner, n)
	c.pcalls--
	if c.aborted != nil {
		unwind(lua.LNil)
	}
	if failure == nil {
		c.SetTop(0)
		c.Push(lua.LTrue)
		c.work(inner.GetTop())
		inner.XMoveTo(c.LState, inner.GetTop())
	} else {
		c.work(errorWork)
	}
	return failure
}

func basePCall(c call) int {
	c.anyArg(1)
	failure := c.try(c.GetTop())
	if failure == nil {
		return c.GetTop()
	}
	// Valkey's pcall turns the error table of redis.call into its text.
	if t, ok := failure.(*lua.LTable); ok && lua.LVCanConvToString(t.RawGetString("err")) {
		failure = t.RawGetString("err")
	}
	return c.result(lua.LFalse, failure)
}

// baseXPCall calls the handler after unwinding. Without the debug library, a script cannot tell.
func baseXPCall(c call) int {
	handler := c.anyArg(2)
	failure := c.try(1)
	if failure == nil {
		return c.GetTop()
	}
	c.Replace(1, handler)
	c.Replace(2, failure)
	if c.try(2) != nil {
		return c.result(lua.LFalse, lua.LString("error in error handling"))
	}
	return c.result(lua.LFalse, c.Get(2))
}

func baseSelect(c call) int {
	count := c.GetTop() - 1
	if c.Get(1) == lua.LString("#") {
		return c.result(integer(count))
	}
	i := c.intArg(1)
	if i < 0 {
		i += count + 1
	}
	if i < 1 {
		c.badArgument(1, "index out of range")
	}
	return max(count-i+1, 0)
}

func baseToNumber(c call) int {
	base := c.optionalInt(2, 10)
	if base == 10 {
		if f, ok := c.toNumber(c.anyArg(1)); ok {
			return c.result(lua.LNumber(f))
		}
		return c.result(lua.LNil)
	}
	c.work(numberTextWork + len(c.stringArg(1))/2)
	digits := strings.Trim(c.stringArg(1), spaces)
	if base < 2 || base > 36 {
		c.badArgument(2, "base out of range")
	}
	if base == 16 && len(digits) > 2 && strings.EqualFold(digits[:2], "0x") {
		digits = digits[2:]
	}
	n, err := strconv.ParseUint(digits[:min(len(digits), sliceBytes)], base, 64)
	if err != nil || len(digits) > sliceBytes {
		return c.result(lua.LNil)
	}
	return c.result(lua.LNumber(n))
}

func baseToString(c call) int {
	v := c.anyArg(1)
	if handler := c.GetMetaField(v, "__tostring"); handler != lua.LNil {
		return c.result(c.invoke(handler, v))
	}
	switch v.Type() {
	case lua.LTString:
		return c.result(v)
	case lua.LTNumber:
		return c.result(lua.LString(c.stringArg(1)))
	case lua.LTNil, lua.LTBool:
		return c.result(lua.LString(v.String()))
	case lua.LTUserData: // cjson.null is the only one.
		return c.result(lua.LString("userdata: (nil)"))
	}
	// A serial number stands for the address, which would reveal the process's memory layout.
	if c.addresses[v] == 0 {
		if c.addresses == nil {
			c.addresses = map[lua.LValue]int{}
		}
		c.charge(entryCost)
		c.addresses[v] = len(c.addresses) + 1
	}
	c.work(4 * numberTextWork)
	return c.result(lua.LString(fmt.Sprintf("%s: 0x%08x", v.Type(), c.addresses[v])))
}

// plainResultsMax is the number of values on the stack from which their memory is charged.
const plainResultsMax = 8000

func (c call) checkResults(n int, what string) {
	if n > limits.ScriptValuesMax {
		c.fail("too many %s", what)
	}
	if n > plainResultsMax {
		c.charge(n * slotCost)
	}
	c.work(max(n, 0))
}

func baseUnpack(c call) int {
	t := c.tableArg(1)
	first, last := c.optionalInt(2, 1), c.optionalInt(3, length(t))
	n := max(last-first+1, 0)
	if n > plainResultsMax && discardsResults(c.LState) { // a search for the limit, such as Dramatiq's, ends at Valkey's
		c.fail("too many results to unpack")
	}
	c.checkResults(n, "results to unpack")
	for i := first; i <= last; i++ {
		c.Push(getIndex(t, i))
	}
	return n
}
