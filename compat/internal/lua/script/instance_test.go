package script

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

func mustCompileLibrary(tb testing.TB, name, body string) *Script {
	tb.Helper()
	library, err := CompileLibrary([]byte("#!lua name=" + name + "\n" + body))
	if err != nil {
		tb.Fatal(err)
	}
	return library
}

func fcall(vm *VM, library *Script, function string, args ...string) string {
	req := &Request{Function: function, Call: cannedCall}
	for _, arg := range args {
		req.Args = append(req.Args, []byte(arg))
	}
	reply, err := vm.Run(library, req)
	if err != nil {
		return err.Error()
	}
	return render(reply)
}

// libraryOf has n functions, each of which changes a variable and a table of n entries.
func libraryOf(tb testing.TB, n int) *Script {
	return mustCompileLibrary(tb, "sized", fmt.Sprintf(`
		local names = {}
		for i = 1, %d do
			local calls = 0
			names['f' .. i] = i
			server.register_function('f' .. i, function() calls = calls + 1; names.f1 = names.f1 + 1; return {calls, names.f1} end)
		end`, n))
}

func TestCallCostsTheSameInAnyLibrary(t *testing.T) {
	cost := func(functions int) string {
		vm, library := NewVM(), libraryOf(t, functions)
		req := &Request{Function: "f1"}
		allocations := testing.AllocsPerRun(100, func() {
			if reply, err := vm.Run(library, req); err != nil || len(reply.Items) != 2 || reply.Items[0].Int != 1 || reply.Items[1].Int != 2 {
				t.Fatal(render(reply), err)
			}
		})
		return fmt.Sprintf("%d units of work and %v allocations", vm.Spent(), allocations)
	}
	if small, large := cost(1), cost(2000); small != large {
		t.Errorf("%s with one function, %s with many", small, large)
	}
}

func BenchmarkFunctionCall(b *testing.B) {
	for _, functions := range []int{1, 100, 10_000} {
		b.Run(fmt.Sprint(functions), func(b *testing.B) {
			vm, library, req := NewVM(), libraryOf(b, functions), &Request{Function: "f1"}
			for b.Loop() {
				if _, err := vm.Run(library, req); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// Whatever earlier calls have changed, and however they ended, a call returns what it would on a new VM.
func TestCallsLeaveNoState(t *testing.T) {
	changes := []string{
		"n = n + k", "pcall(function() n = 'x' .. k; n = k; error('caught') end)", "lazy = lazy or {k}", "n = count()", "n = n + #(letters() or '')", "text = text .. k",
		"t[k] = k", "t[k] = nil", "t['k' .. k] = 'v' .. k", "t['k' .. k] = nil", "t[-k] = {k}", "t[k + 0.5] = true", "rawset(t, 'a', k)", "t = t.inner or t", "t = {t}",
		"table.insert(t, k)", "table.insert(t, 1, k)", "table.remove(t)", "table.remove(t, 1)", "pcall(table.sort, t)", "for i = 1, k do t[i] = k end",
		"for i = 1, 20 do t['k' .. i] = k end", "for key in pairs(t) do t[key] = nil end", "next(byTable)[1] = k", "setmetatable(t, {__index = function() return k end})",
		"if k == 1 then error('failed') end", "while k == 1 do end", "if k == 1 then for i = 1, 17000 do t[1] = i end end", "if k == 1 then t.a = #string.rep('x', 5e6) end",
	}
	library := mustCompileLibrary(t, "stateful", `
		local n, lazy, text, letters, byTable = 0, nil, ('ab'):rep(300) .. 'c', ('a bb ccc'):gmatch('%a+'), {[{0}] = 1}
		local t = {3, 1, 2, a = 'x' .. n, k1 = 1, k2 = 2, [5] = 5, [6] = 6, inner = {9, 8, 7}}
		local count = (function(calls) return function() calls = calls + 1; return calls end end)(0)
		local changes = {function(k) `+strings.Join(changes, " end,\nfunction(k) ")+` end}
		local function show(v)
			if type(v) ~= 'table' then return tostring(v) end
			local s = '{' .. #v .. tostring(v.absent)
			for key, value in pairs(v) do s = s .. ' ' .. show(key) .. '=' .. show(value) end
			return s .. '}'
		end
		server.register_function('change', function(_, args)
			for i = 1, #args, 2 do changes[0 + args[i]](0 + args[i + 1]) end
			return show{n, text:sub(590), t, byTable, lazy}
		end)`)
	newVM := func() *VM {
		vm := NewVM()
		vm.m.limit.work = 1_000_000
		return vm
	}
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	vm, reused, completed := newVM(), 0, 0
	const calls = 1000
	for range calls {
		var args []string
		for range rng.IntN(8) {
			args = append(args, fmt.Sprint(1+rng.IntN(len(changes))), fmt.Sprint(1+rng.IntN(8)))
		}
		reused += len(vm.m.instances.byName)
		got, want := fcall(vm, library, "change", args...), fcall(newVM(), library, "change", args...)
		if got != want {
			t.Fatalf("changes %v:\n got %s\nwant %s", args, got, want)
		}
		if strings.HasPrefix(got, `"{`) {
			completed++
		}
	}
	if reused < calls/2 || reused >= calls-1 || completed < calls/2 {
		t.Errorf("of %d calls, %d found an instance and %d completed", calls, reused, completed)
	}
}

func TestInstancesAreBounded(t *testing.T) {
	vm := NewVM()
	for _, c := range []struct {
		name      string
		mib, kept int
	}{{"a", 1, 1}, {"a", 25, 1}, {"b", 25, 2}, {"c", 25, 2}, {"d", 65, 2}} {
		library := mustCompileLibrary(t, c.name, fmt.Sprintf("local s = ('x'):rep(%d) server.register_function('f', function() return #s end)", c.mib<<20))
		if got, s := fcall(vm, library, "f"), &vm.m.instances; got != fmt.Sprint(c.mib<<20) || len(s.byName) != c.kept || s.bytes > instanceBytesMax {
			t.Errorf("%+v: %s, with %d instances of %d bytes", c, got, len(s.byName), s.bytes)
		}
	}
	for _, name := range []string{"a", "b", "c"} {
		vm.Forget(name)
	}
	if n := vm.m.instances.bytes; n != 0 {
		t.Errorf("%d bytes are left", n)
	}
}
