package script

import (
	"errors"
	"fmt"
	"time"

	lua "github.com/yuin/gopher-lua"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/limits"
)

// Request is the input of one run.
type Request struct {
	// Function names the function to call in a library, as it was registered.
	Function string
	// Keys and Args become KEYS and ARGV, or a function's arguments.
	Keys, Args [][]byte
	// Immutable promises that the bytes of Keys, Args and Call's replies never change. The VM then shares Keys,
	// Args and long replies instead of copying them, also with the arguments of Call and with the script's reply.
	Immutable bool
	// Transient promises that the script's reply is not used once the VM runs again.
	Transient bool
	// Spent is work that already counts against the limit, such as VM.Spent of the previous script in a transaction.
	Spent int
	// Call runs a command for redis.call and redis.pcall; args has at least one element. The VM reuses the slice args, but
	// the bytes of each argument are immutable: Call may keep them and must not write to them. The VM has finished with a reply before
	// the next call. A command's failure is a reply of kv.TypeError. An error ends the run, and pcall cannot catch it.
	Call func(args [][]byte) (kv.Value, error)
	// Allowed implements redis.acl_check_cmd. An error is raised in the script. If Allowed is nil, every command is allowed.
	Allowed func(args [][]byte) (bool, error)
	// Log receives the messages of redis.log, with a level from 0 (debug) to 3 (warning). It may be nil.
	Log func(level int, message string)
}

// The errors of a run that was ended from outside the script. Their texts are replies for the client.
var (
	// ErrKilled is the result of VM.Kill.
	ErrKilled = errors.New("ERR Script killed by user with SCRIPT KILL...") //nolint:revive,staticcheck // Valkey's text
	// ErrLimit is wrapped by the error of a run that exceeded its work, memory or reply size.
	ErrLimit = errors.New("ERR script exceeded its limit")
)

// VM runs scripts one at a time. Nothing that a script does is visible to the next. Only Kill is safe for concurrent use.
type VM struct{ m machine }

// NewVM returns a VM. It holds no goroutine and needs no closing.
func NewVM() *VM {
	vm := &VM{}
	m := &vm.m
	m.limit = allowance{work: limits.ScriptWorkMax, memory: limits.ScriptMemoryBytesMax, reply: limits.ScriptReplyBytesMax}
	m.globals, m.gauge = newGlobals(), newGauge(vm)
	m.instances.byName = map[string]*instance{}
	return vm
}

// Run runs a script and returns its reply, which stays valid and must not be written to.
//
// If the script itself fails, the reply is of kv.TypeError and the error is nil: Valkey keeps the writes of such a script.
// A non-nil error means that the run was aborted: it is the error of Request.Call, or ErrKilled, or it wraps ErrLimit, or
// it reports a panic. Except in the first case its text is a reply for the client.
func (vm *VM) Run(s *Script, req *Request) (kv.Value, error) {
	m := &vm.m
	m.run = run{script: s, req: req, resp: 2, heap: heap{markAt: m.markInterval()}}
	m.spent, m.aborted, m.started = req.Spent, nil, time.Now()
	m.killed.Store(false)
	m.impure = false
	m.recycled.reset()
	L := m.state(0)
	L.Push(protected)
	L.Push(runScript)
	var reply kv.Value
	if failure := protect(L, 1); failure == nil {
		reply = m.reply
	} else if m.aborted == nil {
		reply = m.errorReply(failure)
	}
	err := m.aborted
	m.leave()
	m.globals.RawSetString("KEYS", lua.LFalse)
	m.globals.RawSetString("ARGV", lua.LFalse)
	// An abort leaves upvalues open, and the unused part of a stack may keep a large run's values alive.
	if err != nil || m.heap.allocated > retainedBytesMax {
		m.states, m.argv, m.recycled = nil, nil, recycler{}
	}
	m.heap.grant.Release()
	m.run = run{}
	m.report(0)
	return reply, err
}

// Kill ends the current run with ErrKilled. It has no effect on later runs.
func (vm *VM) Kill() { vm.m.killed.Store(true) }

// Spend adds to the work of the running script. Request.Call uses it for a command that does more than look up a few rows.
// A unit is about 10 ns of CPU time. If the limit is exceeded, the run is aborted when Call returns.
func (vm *VM) Spend(units int) { vm.m.spent += units }

// Spent returns the work of the current or last run, Request.Spent included.
func (vm *VM) Spent() int { return vm.m.spent }

// Repeatable reports whether the last run read neither the clock nor a random number, and logged nothing.
func (vm *VM) Repeatable() bool { return !vm.m.impure }

// DiscardsReply tells Request.Call whether the script ignores the reply, unless that is an error.
func (vm *VM) DiscardsReply() bool { return vm.m.discards }

// RESP returns the protocol version that the running script chose with redis.setresp. Request.Call needs it only for a
// reply that one kv.Value cannot express in both versions, such as that of XREAD.
func (vm *VM) RESP() int { return vm.m.resp }

// retainedBytesMax is the allocation of a run after which its stacks are dropped instead of reused.
const retainedBytesMax = 4 << 20

// machine is the state of a VM. Library functions find it as the context of their lua.LState.
type machine struct {
	meter
	run
	globals *lua.LTable
	// states[0] runs the script, and states[n] what is called under n nested pcalls.
	states    []*lua.LState
	argv      [][]byte
	recycled  recycler
	instances instances
	gauge     *gauge
	// impure is the opposite of VM.Repeatable.
	impure bool
	// registered collects the result of VM.Functions.
	registered []Function
}

// run is the state that is reset for each script.
type run struct {
	script *Script
	req    *Request
	resp   int
	heap   heap
	reply  kv.Value
	// replyBytes is the size of the strings in reply.
	replyBytes int
	// pcalls is the number of active pcalls.
	pcalls int
	// raising is set while a library function, as opposed to the interpreter, raises an error.
	raising bool
	// discards is VM.DiscardsReply.
	discards bool
	// errorAt is the position of the last error.
	errorAt string
	// tail is the buffer of the last long concatenation.
	tail []byte
	// addresses numbers the tables and functions that tostring has seen.
	addresses map[lua.LValue]int
	random    rand48
	// loading is set while a library's top level runs. callback is the requested function, once it is registered.
	loading         bool
	callback        lua.LValue
	registeredBytes int
	// entryPoints collects the functions that the top level registers, and loadedBytes is what it has allocated.
	entryPoints map[string]*entryPoint
	loadedBytes int
	// instance is set while the run's changes to it are recorded. entry is the requested function.
	instance *instance
	entry    *entryPoint
}

func (m *machine) state(n int) *lua.LState {
	if n == len(m.states) {
		// The outer stacks have room for the longest unpack. A stack grows by a fixed step, and is copied each time.
		size := max(3*limits.ScriptValuesMax>>n, 128<<10)
		L := lua.NewState(lua.Options{
			SkipOpenLibs: true, CallStackSize: limits.ScriptCallDepthMax,
			RegistrySize: 4 << 10, RegistryGrowStep: size / 16, RegistryMaxSize: size,
		})
		L.Env = m.globals
		L.SetMetatable(lua.LString(""), stringMetatable)
		L.SetContext(m)
		m.states = append(m.states, L)
	}
	return m.states[n]
}

var runScript = function("script", func(c call) int {
	if c.script.Library != "" {
		c.runLibrary()
	} else {
		c.globals.RawSetString("KEYS", c.stringList(c.req.Keys))
		c.globals.RawSetString("ARGV", c.stringList(c.req.Args))
		c.Push(c.body())
		c.Call(0, 1)
	}
	c.heap.beginCall()
	c.reply = c.toReply(c.Get(-1), 0)
	return 0
})

// protect calls the function protected, which is on the stack below its arguments. It returns the error value, or nil.
func protect(L *lua.LState, args int) lua.LValue {
	if failure, ok := errors.AsType[*lua.ApiError](L.PCall(args, lua.MultRet, nil)); ok {
		return failure.Object
	}
	return nil
}

// protected calls its first argument with the others. It is the bottom frame of every stack.
var protected = function("pcall", func(c call) int {
	returned := false
	defer func() {
		if returned {
			return
		}
		cause := recover()
		if _, ok := cause.(*lua.ApiError); ok {
			panic(cause)
		}
		c.abort(fmt.Errorf("ERR internal error while running the script: %s", oneLine(fmt.Sprint(cause))))
	}()
	c.Panic = onError
	c.Call(c.GetTop()-1, lua.MultRet)
	returned = true
	return c.GetTop()
})
