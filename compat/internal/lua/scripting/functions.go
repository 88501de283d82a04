package scripting

import (
	"cmp"
	"sync"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/lua/script"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/input/glob"
)

// functionRunner runs FCALL and FUNCTION on the leader. They arrive as command steps.
type functionRunner struct {
	r     *Runner
	store libraryStore
	// compiled caches libraries by the SHA-1 of their source, so it needs no invalidation.
	compiled scriptCache

	// mu guards the running FCALL, and the totals as of its start, for FUNCTION STATS.
	mu      sync.Mutex
	running [][]byte
	totals  totals
}

// IsFunctionStep reports whether a command is one about functions that the leader's runner executes.
func IsFunctionStep(spec *command.Spec) bool {
	switch spec.Name {
	case "fcall", "fcall_ro", "function|load", "function|delete", "function|flush", "function|list", "function|stats":
		return true
	}
	return false
}

func (f *functionRunner) run(spec *command.Spec, args [][]byte, tracked bool) (reply kv.Value, err error) {
	f.store = libraryStore{spec: f.r.spec}
	defer func() { f.store = libraryStore{} }()
	switch spec.Name {
	case "function|load":
		reply = f.load(args[2:len(args)-1], args[len(args)-1])
	case "function|delete":
		reply = f.delete(string(args[2]))
	case "function|flush":
		reply = f.flush(args)
	case "function|list":
		reply = f.list(args[2:])
	case "function|stats":
		reply = functionStats(kv.Null, f.store.totals())
	default:
		reply, err = f.call(args, spec.Is(command.ReadOnly), tracked)
	}
	return reply, cmp.Or(abortError(f.store.err), err)
}

func (f *functionRunner) call(args [][]byte, readOnly, tracked bool) (kv.Value, error) {
	fn, found := f.store.function(argv.View(args[1]))
	if !found {
		return kv.Error("ERR Function not found"), nil
	}
	keys, text := countKeys(args, "ERR Bad number of keys provided")
	f.r.readOnly = fn.flags&script.NoWrites != 0
	if text == "" && readOnly && !f.r.readOnly {
		text = errMayWrite
	}
	if text != "" {
		return kv.Error(text), nil
	}
	compiled := f.compiled.get(fn.sha, false)
	if compiled == nil {
		var err error
		if compiled, err = f.compile(f.store.source(fn.library)); err != nil {
			return kv.Null, err
		}
	}
	f.setRunning(args, f.store.totals())
	defer f.setRunning(nil, totals{})
	return f.r.runLua(compiled.Script, fn.name, args[3:3+keys], args[3+keys:], tracked)
}

func (f *functionRunner) compile(source []byte) (*cachedScript, error) {
	s, _, err := f.compiled.loadWith(script.CompileLibrary, source, false)
	return s, err
}

func (f *functionRunner) load(options [][]byte, source []byte) kv.Value {
	for _, option := range options {
		if !command.Is(option, "replace") {
			return kv.Error("ERR Unknown option given: " + argv.Clip(option, 128))
		}
	}
	compiled, err := f.compile(source)
	if err != nil {
		return kv.Error(err.Error())
	}
	l := library{name: compiled.Library}
	old, exists := f.store.library(l.name)
	if exists && len(options) == 0 {
		return kv.Error("ERR Library '" + l.name + "' already exists")
	}
	r := f.r
	r.started.Store(sinceStart())
	l.functions, err = r.vm.Functions(compiled.Script, &r.request)
	r.started.Store(0)
	r.request.Spent = r.vm.Spent()
	if err != nil {
		return kv.Error(err.Error())
	}
	for _, fn := range l.functions {
		if other, found := f.store.function(fn.Name); found && other.library != l.name {
			return kv.Error("ERR Function " + fn.Name + " already exists")
		}
	}
	if exists {
		f.remove(old)
	}
	f.store.add(l, source, compiled.SHA)
	return bulk(l.name)
}

func (f *functionRunner) remove(l library) {
	f.store.remove(l)
	f.r.vm.Forget(l.name)
}

func (f *functionRunner) delete(name string) kv.Value {
	l, found := f.store.library(name)
	if !found {
		return kv.Error("ERR Library not found")
	}
	f.remove(l)
	return kv.OK
}

func (f *functionRunner) flush(args [][]byte) kv.Value {
	if len(args) > 3 {
		return kv.Error(render.SubcommandSyntax(args))
	}
	if len(args) == 3 && !command.Is(args[2], "sync") && !command.Is(args[2], "async") {
		return kv.Error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
	}
	for _, l := range f.store.all() {
		f.remove(l)
	}
	f.compiled.flush()
	return kv.OK
}

func (f *functionRunner) list(options [][]byte) kv.Value {
	pattern, filtered, withCode := "*", false, false
	for ; len(options) > 0; options = options[1:] {
		switch {
		case !withCode && command.Is(options[0], "withcode"):
			withCode = true
		case filtered || !command.Is(options[0], "libraryname"):
			return kv.Error("ERR Unknown argument " + argv.Clip(options[0], 128))
		case len(options) == 1:
			return kv.Error("ERR library name argument was not given")
		default:
			pattern, filtered, options = command.Lower(options[1]), true, options[1:]
		}
	}
	var listed []kv.Value
	for _, l := range f.store.all() {
		if !glob.Match(pattern, command.Lower(l.name)) {
			continue
		}
		entry := fields(bulk("library_name"), bulk(l.name), bulk("engine"), bulk("LUA"), bulk("functions"), describe(l.functions))
		if withCode {
			entry.Items = append(entry.Items, bulk("library_code"), kv.Bulk(f.store.source(l.name)))
		}
		listed = append(listed, entry)
	}
	return kv.Array(listed)
}

func describe(functions []script.Function) kv.Value {
	var all []kv.Value
	for _, fn := range functions {
		description, flags := kv.Null, kv.Set(nil)
		if fn.Description != nil {
			description = kv.Bulk(fn.Description)
		}
		for _, name := range fn.Flags.Names() {
			flags.Items = append(flags.Items, kv.Value{Type: kv.TypeStatus, Bytes: []byte(name)})
		}
		all = append(all, fields(bulk("name"), bulk(fn.Name), bulk("description"), description, bulk("flags"), flags))
	}
	return kv.Array(all)
}

func bulk(s string) kv.Value            { return kv.Bulk([]byte(s)) }
func fields(items ...kv.Value) kv.Value { return kv.Map(items) }

func functionStats(running kv.Value, t totals) kv.Value {
	counts := fields(bulk("libraries_count"), kv.Int(t.libraries), bulk("functions_count"), kv.Int(t.functions))
	return fields(bulk("running_script"), running, bulk("engines"), fields(bulk("LUA"), counts))
}

func (f *functionRunner) setRunning(args [][]byte, t totals) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.running, f.totals = args, t
}

// shownMax bounds the number and the length of the arguments that FUNCTION STATS shows.
const shownMax = 256

// busyStats returns the encoded reply to FUNCTION STATS if a slow function is running on this node.
func (f *functionRunner) busyStats() []byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	took := f.r.runningFor()
	if f.running == nil || took < killAfter {
		return nil
	}
	var words []kv.Value
	for _, arg := range f.running[:min(len(f.running), shownMax)] {
		words = append(words, kv.Bulk(arg[:min(len(arg), shownMax)]))
	}
	running := fields(bulk("name"), words[1], bulk("command"), kv.Array(words), bulk("duration_ms"), kv.Int(took.Milliseconds()))
	return new(functionStats(running, f.totals)).AppendTo(nil)
}

// BusyStats returns the encoded reply to FUNCTION STATS while a slow function is running on any node,
// behind which a request would wait. Otherwise it returns nil.
func (r *Runner) BusyStats() []byte {
	for _, reply := range append(r.broadcastScript(scriptStats, nil), r.functions.busyStats()) {
		if len(reply) > 0 {
			return reply
		}
	}
	return nil
}
