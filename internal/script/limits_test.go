package script

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
)

const smallMemory = 4 << 20

// untimedVM has no time limit, which a busy machine could exceed.
func untimedVM() *VM {
	vm := NewVM()
	vm.m.limit.time = time.Hour
	return vm
}

func smallVM() *VM {
	vm := NewVM()
	vm.m.limit = allowance{instructions: 400_000, bytes: smallMemory, time: time.Hour}
	return vm
}

func expectLimit(t *testing.T, vm *VM, limit string, sources ...string) {
	t.Helper()
	for _, source := range sources {
		for _, wrapper := range []string{"%s", "while true do xpcall(function() return pcall(function() %s end) end, type) end"} {
			source := fmt.Sprintf(wrapper, source)
			if reply, err := runOn(vm, source, request()); !errors.Is(err, ErrLimit) || !strings.Contains(err.Error(), limit) {
				t.Errorf("%s: reply %.200s, error %v; want the limit of %s", source, reply, err, limit)
			}
		}
	}
	if got := eval(t, vm, `return 1`); got != "1" {
		t.Errorf("afterwards: %s", got)
	}
}

func TestInstructionLimit(t *testing.T) {
	expectLimit(t, smallVM(), "instructions",
		`while true do end`,
		`repeat until false`,
		`local function f() return f() end f()`,
		`for _ in os.clock do end`,
		`string.find(string.rep('a',40),string.rep('a*',40)..'b')`,
		`string.match(string.rep('a',1e4),'.-.-.-b')`,
		`string.gsub(string.rep('(',1e4),'%b()','')`,
		`string.find(string.rep('a',1e6),string.rep('a',1e5)..'b',1,true)`,
		`table.insert({},-2^50,1)`,
	)
}

func TestTimeLimit(t *testing.T) {
	vm := NewVM()
	vm.m.limit.instructions, vm.m.limit.time = 1<<62, 10*time.Millisecond
	// Each comparison is one instruction.
	if _, err := runOn(vm, `local s=string.rep('a',1e6) while true do pcall(function() return s<s end) end`, request()); !errors.Is(err, ErrLimit) {
		t.Error(err)
	}
}

var memoryHogs = []string{
	`local s='x' while true do s=s..s end`,
	`string.rep('x',2^40)`,
	`string.rep(string.rep('x',1e6),2^60)`,
	`local t={} for i=1,1e9 do t[i]=i end`,
	`local t={} for i=1,1e9 do t[i*1000]=i end`,
	`local t={} for i=1,1e9 do t['k'..i]=i end`,
	`local t while true do t={t} end`,
	`local t while true do t={next=t} end`,
	`local t while true do t={t,next=t} end`,
	`local t while true do local u={} u.next=t t=u end`,
	`local f while true do local g=f f=function() return g end end`,
	`local t={} while true do t[#t+1]={string.byte(string.rep('x',5000),1,-1)} end`,
	`local s=string.rep('x',1e5) string.gsub(s,'.',s)`,
	`local s=string.rep('x',1e5) local t={} for i=1,1e3 do t[i]=s end table.concat(t)`,
	`local s=string.rep('x',1e5) while true do s=string.format('%s%s',s,s) end`,
	`local t={string.rep('x',1e3)} for i=1,40 do t={t,t} end cjson.encode(t)`,
	`local t={string.rep('x',1e3)} for i=1,14 do t={t,t,t,t} end cmsgpack.pack(t)`,
	`cjson.decode('['..string.rep('{"a":1},',1e5)..'1]')`,
	`cmsgpack.unpack('\221\0\1\0\0'..string.rep('\144',1e5))`,
	`local t={} while true do t[#t+1]=loadstring('return function() end') end`,
	`local s=string.rep('x',1e5) while true do redis.call('get',s) end`,
}

func TestMemoryLimit(t *testing.T) {
	vm := smallVM()
	vm.m.limit.instructions = 1 << 62
	expectLimit(t, vm, "memory", memoryHogs...)
	if _, err := runOn(vm, `local t={} for i=1,28 do t={t,t} end return t`, request()); !errors.Is(err, ErrLimit) {
		t.Errorf("a reply of 2^28 arrays: %v", err)
	}
}

// TestChargesCoverTheHeap compares what a script is charged with the heap that it keeps alive.
func TestChargesCoverTheHeap(t *testing.T) {
	heap := func() int {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}
	for _, step := range []string{
		`t[i]=i+0.5`, `t[i*2]=i`, `t['k'..i]=i`, `t={t}`, `t={next=t}`, `t={t,next=t,[2.5]=1}`, `local u={} u.next=t u[true]=1 t=u`,
		`local g=t t=function() return g end`, `t[i]=loadstring('return function() end')`, `t[i]=string.gmatch('a','b')`,
	} {
		vm, req := untimedVM(), request()
		var heaps, charges []int
		req.Call = func([][]byte) (kv.Value, error) {
			heaps, charges = append(heaps, heap()), append(charges, vm.m.allocated)
			return kv.Null, nil
		}
		if _, err := runOn(vm, `local t={} redis.call('before') for i=1,2000 do `+step+` end redis.call('after') return t==nil`, req); err != nil {
			t.Fatal(err)
		}
		if live, charged := heaps[1]-heaps[0], charges[1]-charges[0]; live > 2*charged {
			t.Errorf("%s keeps %d bytes and was charged %d", step, live, charged)
		}
	}
}

func TestDepthLimits(t *testing.T) {
	vm := untimedVM()
	for source, want := range map[string]string{
		`local t=setmetatable({},{__index=function(t,k) return t[k] end}) return t[1]`:     "stack overflow",
		`local t=setmetatable({},{__tostring=tostring}) return tostring(t)`:                "stack overflow",
		`local function f(s) return (s:gsub('.',f)) end return f('a')`:                     "stack overflow",
		`local function f(...) return 1+f(1,...) end return f()`:                           "stack overflow",
		`local t={} setmetatable(t,{__index=t}) return t[1]`:                               "loop in gettable",
		`return string.find(string.rep('a',1e4),string.rep('a?',1e4))`:                     "pattern too complex",
		`return cmsgpack.unpack(string.rep('\145',1e5))`:                                   "too many nested",
		"return " + strings.Repeat("{", 1e4) + strings.Repeat("}", 1e4):                    "syntax levels",
		"return 1" + strings.Repeat("+1", 1e4):                                             "syntax levels",
		strings.Repeat("do ", 1e4) + strings.Repeat("end ", 1e4):                           "syntax levels",
		strings.Repeat("type(function() end) ", functionsMax):                              "functions",
		"return {" + strings.Repeat("true,", constantsMax+1) + "}":                         "too many constants",
		"local a for i=1,2 do " + strings.Repeat("a=a.b.b.b.b.b.b.b.b.b ", 14_000) + "end": "too long",
		strings.Repeat(" ", limits.ScriptBytesMax+1):                                       "exceeds the limit",
	} {
		if got := eval(t, vm, source); !strings.HasPrefix(got, "-ERR") || !strings.Contains(got, want) {
			t.Errorf("%.80s: %.200s; want %s", source, got, want)
		}
	}
}
