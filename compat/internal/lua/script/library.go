package script

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"sync"

	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/ast"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/limits"
)

// A library's top level has no access to data, time or randomness, and therefore always registers the
// same functions. It runs again whenever the VM has no instance of the library.

// Function describes a function of a library.
type Function struct {
	Name string
	// Description is nil if there is none.
	Description []byte
	Flags       Flags
}

const invalidName = " names can only contain letters, numbers, or underscores(_) and must be at least one character long"

func validName(name string) bool {
	return name != "" && strings.Trim(name, "_0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ") == ""
}

// CompileLibrary is Compile for the source of FUNCTION LOAD.
func CompileLibrary(source []byte) (*Script, error) {
	end := bytes.IndexByte(source, '\n')
	switch {
	case len(source) > limits.ScriptBytesMax:
		return nil, fmt.Errorf("ERR library of %d bytes exceeds the limit of %d bytes", len(source), limits.ScriptBytesMax)
	case !bytes.HasPrefix(source, []byte("#!")):
		return nil, errors.New("ERR Missing library metadata")
	case end < 0:
		return nil, errors.New("ERR Invalid library metadata")
	}
	name, err := libraryName(strings.Fields(string(source[:end])))
	if err != nil {
		return nil, err
	}
	s := &Script{SHA: SHA(source), Library: name, sourceBytes: len(source)}
	arrange := func(chunk []ast.Stmt, u *usage) []ast.Stmt {
		s.unstable = u.unstable
		return s.hoist(chunk, u)
	}
	if s.main, err = compile(string(source[end:]), "user_function", arrange); err != nil {
		return nil, fmt.Errorf("ERR Error compiling function: %s", oneLine(err.Error()))
	}
	return s, nil
}

func libraryName(shebang []string) (name string, err error) {
	for i, word := range shebang[1:] {
		option, value, ok := strings.Cut(word, "=")
		if !ok || !strings.EqualFold(option, "name") {
			return "", fmt.Errorf("ERR Invalid metadata value given: %s", word)
		}
		name = strings.Trim(value, `"'`)
		if i > 0 {
			return "", errors.New("ERR Invalid metadata value, name argument was given multiple times")
		}
	}
	switch engine := shebang[0][len("#!"):]; {
	case len(shebang) == 1:
		return "", errors.New("ERR Library name was not given")
	case !validName(name):
		return "", errors.New("ERR Library" + invalidName)
	case !strings.EqualFold(engine, "lua"):
		return "", fmt.Errorf("ERR Engine '%s' not found", engine)
	}
	return name, nil
}

// Functions runs a library's top level and returns what it registers. req needs no Call and has no
// Function. The text of an error is the reply for the client.
func (vm *VM) Functions(library *Script, req *Request) ([]Function, error) {
	reply, err := vm.Run(library, req)
	registered := vm.m.registered
	vm.m.registered = nil
	switch {
	case err != nil:
		return nil, fmt.Errorf("ERR Error registering functions: %w", err)
	case reply.Type == kv.TypeError:
		return nil, fmt.Errorf("ERR Error registering functions: %s", reply.Bytes)
	case len(registered) == 0:
		return nil, errors.New("ERR No functions registered")
	}
	seen := map[string]bool{}
	for _, f := range registered {
		if !validName(f.Name) {
			return nil, errors.New("ERR Function" + invalidName)
		}
		if seen[strings.ToLower(f.Name)] {
			return nil, errors.New("ERR Function already exists in the library")
		}
		seen[strings.ToLower(f.Name)] = true
	}
	return registered, nil
}

// libraryGlobals returns the globals of a library's top level, and those of its functions.
var libraryGlobals = sync.OnceValues(func() (topLevel, inFunctions *lua.LTable) {
	server := library(functions{"register_function": registerFunction, "log": logOnce}, serverConstants)
	topLevel = library(nil, fields{"redis": server, "server": server})
	server.Metatable, topLevel.Metatable = globalsMetatable, globalsMetatable
	return topLevel, newGlobals()
})

// runLibrary leaves the result of the requested function on the stack, or nil if none is requested.
// Closures refer to the VM's table of globals, so its contents are swapped.
func (c call) runLibrary() {
	topLevel, inFunctions := libraryGlobals()
	defer func(own lua.LTable) { *c.globals = own }(*c.globals)
	c.callback = lua.LNil
	if in := c.instances.byName[c.script.Library]; in != nil && in.sha == c.script.SHA && c.req.Function != "" {
		c.enter(in)
	} else {
		*c.globals = *topLevel
		c.load()
	}
	*c.globals = *inFunctions
	c.Push(c.callback)
	if c.req.Function != "" {
		c.heap.beginCall()
		c.Call(c.result(c.stringList(c.req.Keys), c.stringList(c.req.Args)), 1)
	}
}

// load runs the library's top level. For a call, it keeps the result unless that is too large.
func (c call) load() {
	c.loading = true
	if c.req.Function != "" {
		c.entryPoints = map[string]*entryPoint{}
	}
	c.invoke(c.body())
	if c.entryPoints != nil && c.heap.allocated <= instanceBytesMax {
		in := &instance{sha: c.script.SHA, functions: c.entryPoints}
		c.keep(in)
		c.enter(in)
	}
	c.loading, c.loadedBytes, c.entryPoints = false, c.heap.allocated, nil
}

// logOnce is redis.log at the top level, which logs only for FUNCTION LOAD.
func logOnce(c call) int {
	if c.loading && c.req.Function != "" {
		return 0
	}
	return serverLog(c)
}

// functionOverhead is what a function counts against the size of its library, beside its texts.
const functionOverhead = 32

func registerFunction(c call) int {
	var f Function
	var callback lua.LValue
	switch options, named := c.Get(1).(*lua.LTable); {
	case !c.loading:
		c.raiseReply("ERR server.register_function can only be called on FUNCTION LOAD command")
	case c.GetTop() == 2:
		f.Name, callback = c.textOption("first argument", c.Get(1)), c.functionOption("second argument", c.Get(2))
	case c.GetTop() != 1:
		c.raiseReply("ERR wrong number of arguments to server.register_function")
	case !named:
		c.raiseReply("ERR calling server.register_function with a single argument is only applicable to Lua table (representing named arguments).")
	default:
		f, callback = c.namedOptions(options)
	}
	c.registeredBytes += len(f.Name) + len(f.Description) + functionOverhead
	if c.registeredBytes > limits.ScriptBytesMax {
		c.abort(fmt.Errorf("%w of %d MiB of function names and descriptions", ErrLimit, limits.ScriptBytesMax>>20))
	}
	if c.entryPoints != nil {
		c.entryPoints[f.Name] = &entryPoint{callback: callback}
	}
	switch c.req.Function {
	case "":
		c.registered = append(c.registered, Function{strings.Clone(f.Name), bytes.Clone(f.Description), f.Flags})
	case f.Name:
		c.callback = callback
	}
	return 0
}

func (c call) textOption(what string, v lua.LValue) string {
	s, ok := toString(v)
	if !ok {
		c.raiseReply("ERR " + what + " to server.register_function must be a string")
	}
	return s
}

func (c call) functionOption(what string, v lua.LValue) lua.LValue {
	if v.Type() != lua.LTFunction {
		c.raiseReply("ERR " + what + " to server.register_function must be a function")
	}
	return v
}

// keyword returns an option or a flag in lower case.
func keyword(v lua.LValue) string {
	s, _ := toString(v)
	return strings.ToLower(s[:min(len(s), 64)])
}

func (c call) namedOptions(options *lua.LTable) (f Function, callback lua.LValue) {
	hasName := false
	for key, value := range c.entries(options) {
		switch keyword(key) {
		case "function_name":
			f.Name, hasName = c.textOption("function_name argument given", value), true
		case "description":
			f.Description = asBytes(c.textOption("description argument given", value))
		case "callback":
			callback = c.functionOption("callback argument given", value)
		case "flags":
			f.Flags = c.flagsOption(value)
		default:
			c.raiseReply("ERR unknown argument given to server.register_function")
		}
	}
	if !hasName {
		c.raiseReply("ERR server.register_function must get a function name argument")
	}
	if callback == nil {
		c.raiseReply("ERR server.register_function must get a callback argument")
	}
	return f, callback
}

func (c call) flagsOption(v lua.LValue) (flags Flags) {
	list, ok := v.(*lua.LTable)
	if !ok {
		c.raiseReply("ERR flags argument to server.register_function must be a table representing function flags")
	}
	for i := 1; getIndex(list, i) != lua.LNil; i++ {
		c.work(libraryCallWork)
		flag := flagNamed(keyword(getIndex(list, i)))
		flags |= flag
		if flag == 0 {
			c.raiseReply("ERR unknown flag given")
		}
	}
	return flags
}
