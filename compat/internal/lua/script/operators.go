package script

import (
	"math"
	"unsafe"

	lua "github.com/yuin/gopher-lua"
)

// operators are the functions that the rewriter calls in place of gopher-lua's instructions.
var operators = map[string]func(call) int{
	"get":    func(c call) int { return c.result(c.index(c.Get(1), c.Get(2))) },
	"set":    opSet,
	"length": opLength,
	"concat": opConcat,
	"list":   opList,
	"table":  opTable,
	"key":    opKey,
	"for":    opFor,
	"fill":   opFill,
	"same":   func(call) int { return 1 },
	"all":    func(c call) int { return c.GetTop() },
	"%":      opArithmetic("__mod", modulo),
	"^":      precise(opArithmetic("__pow", pow)),
	"==":     func(c call) int { return c.boolean(c.equal(c.Get(1), c.Get(2))) },
	"~=":     func(c call) int { return c.boolean(!c.equal(c.Get(1), c.Get(2))) },
	"<":      func(c call) int { return c.boolean(c.less(c.Get(1), c.Get(2))) },
	">":      func(c call) int { return c.boolean(c.less(c.Get(2), c.Get(1))) },
	"<=":     func(c call) int { return c.boolean(c.lessOrEqual(c.Get(1), c.Get(2))) },
	">=":     func(c call) int { return c.boolean(c.lessOrEqual(c.Get(2), c.Get(1))) },
	"charge": func(c call) int { c.charge(c.intArg(1)); return 0 },
	"global": func(c call) int { c.checkWritable(c.globals); return 0 },
}

// metaChainMax is Lua's bound on a chain of __index or __newindex tables.
const metaChainMax = 100

// index is object[key].
func (c call) index(object, key lua.LValue) lua.LValue {
	for range metaChainMax {
		c.work(1)
		t, isTable := object.(*lua.LTable)
		if isTable {
			if v := c.rawGet(t, key); v != lua.LNil || t.Metatable == lua.LNil {
				return v
			}
		}
		switch handler := c.GetMetaField(object, "__index"); {
		case handler.Type() == lua.LTFunction:
			return c.invoke(handler, object, key)
		case handler != lua.LNil:
			object = handler
		case isTable:
			return lua.LNil
		default:
			c.fail("attempt to index a %s value", object.Type())
		}
	}
	c.fail("loop in gettable")
	return nil
}

// opSet is object[key] = value.
func opSet(c call) int {
	object, key, value := c.Get(1), c.Get(2), c.Get(3)
	for range metaChainMax {
		c.work(1)
		t, isTable := object.(*lua.LTable)
		handler := lua.LNil
		if !isTable || t.Metatable != lua.LNil && c.rawGet(t, key) == lua.LNil {
			handler = c.GetMetaField(object, "__newindex")
		}
		switch {
		case handler.Type() == lua.LTFunction:
			c.invoke(handler, object, key, value)
			return 0
		case handler != lua.LNil:
			object = handler
		case isTable:
			c.rawSet(t, key, value)
			return 0
		default:
			c.fail("attempt to index a %s value", object.Type())
		}
	}
	c.fail("loop in settable")
	return 0
}

func opLength(c call) int {
	switch v := c.Get(1).(type) {
	case lua.LString:
		return c.result(integer(len(v)))
	case *lua.LTable:
		return c.result(integer(length(v)))
	}
	c.fail("attempt to get length of a %s value", c.Get(1).Type())
	return 0
}

// opConcat concatenates its arguments from the right.
func opConcat(c call) int {
	var scratch [8]string
	for top := c.GetTop(); top > 1; top = c.GetTop() {
		first := top + 1
		for first > 1 && lua.LVCanConvToString(c.Get(first-1)) {
			first--
		}
		var joined lua.LValue
		if first < top {
			parts := scratch[:0]
			for i := first; i <= top; i++ {
				parts = append(parts, c.stringArg(i))
			}
			joined = c.stringValue(c.join(parts))
		} else {
			first = top - 1
			joined = c.concatObjects(c.Get(first), c.Get(top))
		}
		c.SetTop(first)
		c.Replace(first, joined)
	}
	return 1
}

func (c call) concatObjects(a, b lua.LValue) lua.LValue {
	for _, operand := range []lua.LValue{a, b} {
		if handler := c.GetMetaField(operand, "__concat"); handler != lua.LNil {
			return c.invoke(handler, a, b)
		}
	}
	if lua.LVCanConvToString(a) {
		a = b
	}
	c.fail("attempt to concatenate a %s value", a.Type())
	return nil
}

// tailBytesMin is the size from which a concatenation's buffer is kept for appending.
const tailBytesMin = 512

// join concatenates strings. If the first is the previous long result, the others are appended in place, so that a loop
// around s = s .. x allocates a linear amount of memory.
func (c call) join(parts []string) string {
	b := c.buffer()
	if head := parts[0]; len(head) == len(c.tail) && len(head) > 0 && unsafe.StringData(head) == unsafe.SliceData(c.tail) {
		b.bytes, parts = c.tail, parts[1:]
	}
	size := 0
	for _, part := range parts {
		size += len(part)
	}
	moved := size > cap(b.bytes)-len(b.bytes)
	b.reserve(size)
	for _, part := range parts {
		b.add(part)
	}
	if moved {
		b.finish()
	}
	if len(b.bytes) >= tailBytesMin {
		c.tail = b.bytes
	}
	return asString(b.bytes)
}

// opList is a constructor without keys.
func opList(c call) int {
	n := c.GetTop()
	t := c.newTable(n)
	for i := 1; i <= n; i++ {
		t.RawSetInt(i, c.Get(i))
	}
	return c.result(t)
}

// opTable completes any other constructor. Its arguments are the table, its number of keyed fields, and the values of a final call.
func opTable(c call) int {
	t, keyed, rest := c.tableArg(1), c.intArg(2), c.GetTop()-2
	for i := range rest {
		t.RawSetInt(arraySize(t)+1, c.Get(3+i))
	}
	size := arraySize(t)
	c.charge(tableCost + hashBytes(keyed) + size*slotCost)
	c.work(keyed * entryWork)
	for i := 1; i <= size && keyed > 0; i++ {
		c.setHashed(t, sparseKey(i), lua.LNil) // In {[1] = a, b}, b wins.
	}
	return c.result(t)
}

// opKey converts the key of a constructor's field.
func opKey(c call) int {
	if i, ok := positiveIndex(c.Get(1)); ok {
		return c.result(sparseKey(i))
	}
	c.hashing(c.Get(1))
	return 1
}

// opFor converts a bound of a numeric for loop. The second argument names the bound.
func opFor(c call) int {
	v := c.Get(1)
	if v.Type() == lua.LTNumber {
		return c.result(v)
	}
	f, ok := c.toNumber(v)
	if !ok {
		c.fail("'for' %s must be a number", c.stringArg(2))
	}
	return c.result(lua.LNumber(f))
}

// stringArithmetic are metamethods of strings. They replace gopher-lua's conversion, which reads "010" as octal.
var stringArithmetic = map[string]func(a, b float64) float64{
	"__add": func(a, b float64) float64 { return a + b },
	"__sub": func(a, b float64) float64 { return a - b },
	"__mul": func(a, b float64) float64 { return a * b },
	"__div": func(a, b float64) float64 { return a / b },
	"__mod": modulo,
	"__pow": pow,
	"__unm": func(a, _ float64) float64 { return -a },
}

// modulo is Lua's definition. The conversion prevents a fused multiply-add.
func modulo(a, b float64) float64 { return a - float64(math.Floor(a/b)*b) }

func opArithmetic(event string, op func(a, b float64) float64) func(call) int {
	return func(c call) int {
		left := c.Get(1)
		if t, ok := left.(*lua.LTable); ok {
			if handler := c.GetMetaField(t, event); handler != lua.LNil {
				return c.result(c.invoke(handler, left, c.Get(2)))
			}
		}
		return c.calculate(event, op)
	}
}

func arithmetic(event string, op func(a, b float64) float64) *lua.LFunction {
	return function(event, func(c call) int { return c.calculate(event, op) })
}

// calculate applies op to the arguments as numbers, or else calls the metamethod of the right one.
func (c call) calculate(event string, op func(a, b float64) float64) int {
	left, right := c.Get(1), c.Get(c.GetTop())
	a, leftOK := c.toNumber(left)
	b, rightOK := c.toNumber(right)
	if leftOK && rightOK {
		return c.result(lua.LNumber(op(a, b)))
	}
	if handler := c.GetMetaField(right, event); handler != lua.LNil && right.Type() == lua.LTTable {
		return c.result(c.invoke(handler, left, right))
	}
	if leftOK {
		left = right
	}
	c.fail("attempt to perform arithmetic on a %s value", left.Type())
	return 0
}
