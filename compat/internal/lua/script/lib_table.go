package script

import (
	"sort"

	lua "github.com/yuin/gopher-lua"
)

var tableFunctions = functions{
	"concat":   tableConcat,
	"foreach":  tableForEach,
	"foreachi": tableForEachIndex,
	"getn":     func(c call) int { return c.result(integer(length(c.tableArg(1)))) },
	"insert":   tableInsert,
	"maxn":     tableMaxN,
	"remove":   tableRemove,
	"sort":     tableSort,
}

func tableConcat(c call) int {
	t, separator := c.tableArg(1), c.optionalString(2, "")
	b := c.buffer()
	first, last, size := c.optionalInt(3, 1), c.optionalInt(4, length(t)), 0
	for i := first; i <= last; i++ {
		s, ok := getIndex(t, i).(lua.LString)
		if !ok {
			break
		}
		c.work(1)
		size += len(s) + len(separator)
	}
	b.reserve(size)
	for i := first; i <= last; i++ {
		c.work(1)
		s, ok := c.toString(getIndex(t, i))
		if !ok {
			c.fail("invalid value (%s) at index %d in table for 'concat'", getIndex(t, i).Type(), i)
		}
		b.add(s)
		if i < last {
			b.add(separator)
		}
	}
	return c.result(b.value())
}

func tableForEach(c call) int {
	for key, value := range c.entries(c.tableArg(1)) {
		if v := c.invoke(c.Get(2), key, value); v != lua.LNil {
			return c.result(v)
		}
	}
	return 0
}

func tableForEachIndex(c call) int {
	t := c.tableArg(1)
	for i := range length(t) {
		c.work(1)
		if v := c.invoke(c.Get(2), integer(i+1), getIndex(t, i+1)); v != lua.LNil {
			return c.result(v)
		}
	}
	return 0
}

func tableInsert(c call) int {
	t := c.tableArg(1)
	c.checkWritable(t)
	position := length(t) + 1
	switch c.GetTop() {
	case 2:
	case 3:
		end := position
		position = c.intArg(2)
		for i := end; i > position; i-- {
			c.work(1)
			c.setIndex(t, i, getIndex(t, i-1))
		}
	default:
		c.fail("wrong number of arguments to 'insert'")
	}
	c.setIndex(t, position, c.Get(-1))
	return 0
}

func tableMaxN(c call) int {
	var largest lua.LNumber
	for key := range c.entries(c.tableArg(1)) {
		if n, ok := key.(lua.LNumber); ok {
			largest = max(largest, n)
		}
	}
	return c.result(largest)
}

func tableRemove(c call) int {
	t := c.tableArg(1)
	c.checkWritable(t)
	last := length(t)
	position := c.optionalInt(2, last)
	if position < 1 || position > last {
		return 0
	}
	removed := getIndex(t, position)
	for i := position; i < last; i++ {
		c.work(1)
		c.setIndex(t, i, getIndex(t, i+1))
	}
	c.setIndex(t, last, lua.LNil)
	return c.result(removed)
}

func tableSort(c call) int {
	t, less := c.tableArg(1), c.Get(2)
	c.checkWritable(t)
	if less != lua.LNil && less.Type() != lua.LTFunction {
		c.badType(2, "function")
	}
	n := length(t)
	c.charge(n * 16)
	values := make([]lua.LValue, n)
	for i := range values {
		c.work(2)
		values[i] = getIndex(t, i+1)
	}
	c.Push(&pin{bytes: n * 16, values: values})
	sort.Slice(values, func(i, j int) bool {
		c.work(4)
		if less == lua.LNil {
			return c.less(values[i], values[j])
		}
		return lua.LVAsBool(c.invoke(less, values[i], values[j]))
	})
	for i, v := range values {
		c.setIndex(t, i+1, v)
	}
	return 0
}
