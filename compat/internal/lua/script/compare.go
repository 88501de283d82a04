package script

import lua "github.com/yuin/gopher-lua"

// The comparison operators. gopher-lua's instructions take time in proportion to the length of a string.

func bothStrings(a, b lua.LValue) (x, y string, ok bool) {
	left, ok := a.(lua.LString)
	right, also := b.(lua.LString)
	return string(left), string(right), ok && also
}

func (c call) rawEqual(a, b lua.LValue) bool {
	if x, y, ok := bothStrings(a, b); ok {
		return len(x) == len(y) && c.compare(x, y) == 0
	}
	return a == b
}

func (c call) equal(a, b lua.LValue) bool {
	if _, ok := a.(*lua.LTable); ok {
		return c.Equal(a, b)
	}
	return c.rawEqual(a, b)
}

func (c call) less(a, b lua.LValue) bool {
	if x, y, ok := bothStrings(a, b); ok {
		return c.compare(x, y) < 0
	}
	return c.LessThan(a, b)
}

func (c call) lessOrEqual(a, b lua.LValue) bool {
	if a.Type() != b.Type() {
		return c.LessThan(a, b) // It raises the error.
	}
	switch x := a.(type) {
	case lua.LNumber:
		return x <= b.(lua.LNumber)
	case *lua.LTable:
		if handler := c.GetMetaField(a, "__le"); handler.Type() == lua.LTFunction && handler == c.GetMetaField(b, "__le") {
			return lua.LVAsBool(c.invoke(handler, a, b))
		}
	}
	return !c.less(b, a)
}

func (c call) boolean(b bool) int {
	c.Push(lua.LBool(b))
	return 1
}
