package script

import (
	"reflect"
	"unsafe"

	lua "github.com/yuin/gopher-lua"
)

// This file has all access to gopher-lua's unexported fields. TestLayout fails if an upgrade changes them.

// tableFields has the layout of lua.LTable.
type tableFields struct {
	Metatable lua.LValue
	array     []lua.LValue
	dict      map[lua.LValue]lua.LValue
	strdict   map[string]lua.LValue
	// keys has every key that dict and strdict have ever had, in order of insertion. k2i is its inverse, or nil if keys is short.
	keys []lua.LValue
	k2i  map[lua.LValue]int
}

func fieldsOf(t *lua.LTable) *tableFields { return (*tableFields)(unsafe.Pointer(t)) }

func stackOf(L *lua.LState) []lua.LValue {
	registry := reflect.ValueOf(L).Elem().FieldByName("reg").Elem()
	values := *(*[]lua.LValue)(registry.FieldByName("array").Addr().UnsafePointer())
	return values[:registry.FieldByName("top").Int()]
}

var frameOffset, resultsOffset = func() (uintptr, uintptr) {
	frame, _ := reflect.TypeFor[lua.LState]().FieldByName("currentFrame")
	results, _ := frame.Type.Elem().FieldByName("NRet")
	return frame.Offset, results.Offset
}()

// discardsResults reports whether the running function was called as a statement.
func discardsResults(L *lua.LState) bool {
	frame := *(*unsafe.Pointer)(unsafe.Add(unsafe.Pointer(L), frameOffset))
	return *(*int)(unsafe.Add(frame, resultsOffset)) == 0
}

// stringAt returns a value that refers to *s, which must not change while the value is in use.
func stringAt(s *lua.LString) lua.LValue {
	var v lua.LValue = lua.LString("")
	(*[2]unsafe.Pointer)(unsafe.Pointer(&v))[1] = unsafe.Pointer(s)
	return v
}
