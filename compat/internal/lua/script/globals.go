package script

import (
	"maps"
	"slices"
	"time"

	lua "github.com/yuin/gopher-lua"
)

// The metatables that mark a table as read-only. Scripts cannot obtain them.
var (
	libraryMetatable = &lua.LTable{Metatable: lua.LNil}
	globalsMetatable = &lua.LTable{Metatable: lua.LNil}
)

func isReadOnly(t *lua.LTable) bool {
	meta, _ := t.Metatable.(*lua.LTable)
	return meta == libraryMetatable || meta == globalsMetatable
}

// stringMetatable is the metatable of all strings, and libraries has the globals that all VMs share. Both are immutable.
var stringMetatable, libraries *lua.LTable

type (
	functions map[string]func(call) int
	fields    map[string]lua.LValue
)

// library returns a read-only table that pairs traverses in alphabetical order.
func library(funcs functions, others fields) *lua.LTable {
	all := fields{}
	maps.Copy(all, others)
	for name, f := range funcs {
		all[name] = function(name, f)
	}
	t := &lua.LTable{Metatable: libraryMetatable}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		t.RawSetString(name, all[name])
	}
	return t
}

func init() {
	strs, server := library(stringFunctions, nil), library(serverFunctions, serverConstants)
	libraries = library(baseFunctions, fields{
		"_VERSION": lua.LString("Lua 5.1"),
		"bit":      library(bitFunctions, nil),
		"cjson":    library(cjsonFunctions, fields{"null": jsonNull}),
		"cmsgpack": library(cmsgpackFunctions, nil),
		"math":     library(mathFunctions, mathConstants),
		"os":       library(functions{"clock": osClock}, nil),
		"redis":    server,
		"server":   server,
		"string":   strs,
		"struct":   library(structFunctions, nil),
		"table":    library(tableFunctions, nil),
	})

	meta := fields{"__index": strs, "__metatable": library(nil, fields{"__index": strs})}
	for event, op := range stringArithmetic {
		meta[event] = arithmetic(event, op)
	}
	stringMetatable = library(nil, meta)

	globalsMetatable.RawSetString("__index", function("__index", func(c call) int {
		c.fail("Script attempted to access nonexistent global variable '%.1024s'", c.stringArg(2))
		return 0
	}))
}

func newGlobals() *lua.LTable {
	g := &lua.LTable{Metatable: globalsMetatable}
	for name, value := libraries.Next(lua.LNil); name != lua.LNil; name, value = libraries.Next(name) {
		g.RawSet(name, value)
	}
	g.RawSetString("_G", g)
	return g
}

// osClock returns the seconds since the script began.
func osClock(c call) int {
	c.impure = true
	return c.result(lua.LNumber(time.Since(c.started).Seconds()))
}
