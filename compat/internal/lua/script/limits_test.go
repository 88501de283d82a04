package script

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"

	lua "github.com/yuin/gopher-lua"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
)

const smallMemory = 4 << 20

func smallVM() *VM {
	vm := NewVM()
	vm.m.limit = allowance{work: 400_000, memory: smallMemory, reply: smallMemory}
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

// endlessLoops each repeat one kind of work. s and twin are equal strings of a megabyte, and list has 5,000 numbers.
var endlessLoops = []string{
	``, `i=i+1`, `local _=i^1.5`, `local _=1e308%3`, `math.fmod(1e308,3)`, `list[1]=list[2]`, `local _={}`, `local _={a=1,b=2}`,
	`local _=function() return i end`, `local _='k'..0.1`, `pcall(error)`, `pcall(function() return i.x end)`, `tostring(list)`,
	`redis.call('exists','k')`, `local _=redis.call('ping')`, `local _=redis.call('echo',s)`, `redis.log(0,'x')`, `redis.sha1hex(s)`, `redis.error_reply(s)`,
	`local _=s==twin`, `local _=s<twin`, `local _=s>=twin`, `rawequal(s,twin)`, `local _={[s]=1}`, `list[s]=1`, `local _=s..'x'`,
	`tonumber(s)`, `tonumber(s,16)`, `s:upper()`, `s:rep(2)`, `s:find('b',1,true)`, `s:find(twin)`, `s:find('%d')`, `s:gsub('a','b')`,
	`s:byte(1,5000)`, `s:format()`, `string.format('%q',s)`, `string.format('%.99f',1e308)`, `string.format('%d',1)`,
	`unpack(list)`, `(function(...) while true do local _=select('#',...) end end)(unpack(list))`, `table.concat(list)`, `table.sort(list)`,
	`table.insert(list,1,table.remove(list))`, `for k in pairs(list) do list[k]=nil end`,
	`cjson.encode(s)`, `cjson.decode(cjson.encode(list))`, `pcall(cjson.decode,s)`, `cmsgpack.pack(s)`, `cmsgpack.unpack(cmsgpack.pack(list))`,
	`loadstring('return 1')`,
}

func endless(body string) string {
	return `local s,twin,list,i=string.rep('a',1e6),string.rep('a',1e6),{},1 for n=1,5000 do list[n]=n end while true do ` + body + ` end`
}

func TestWorkLimit(t *testing.T) {
	vm := smallVM()
	vm.m.limit.memory = 64 << 20
	for _, body := range endlessLoops {
		expectLimit(t, vm, "work", endless(body))
	}
	expectLimit(t, vm, "work",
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

// BenchmarkEndlessLoop reports how long each loop would take to reach the limit. The charges aim at a few seconds for all.
func BenchmarkEndlessLoop(b *testing.B) {
	const share = 100
	for _, body := range endlessLoops {
		b.Run(body, func(b *testing.B) {
			vm := NewVM()
			vm.m.limit.work /= share
			for b.Loop() {
				if _, err := runOn(vm, endless(body), request()); !errors.Is(err, ErrLimit) {
					b.Fatal(err)
				}
			}
			b.ReportMetric(b.Elapsed().Seconds()*share/float64(b.N), "s/limit")
		})
	}
}

// An operation on a long string must cost in proportion to it, or a loop around it would run for hours.
func TestLongStringsCostWork(t *testing.T) {
	vm, req := NewVM(), request()
	req.Args = [][]byte{bytes.Repeat([]byte("a"), 1<<20), bytes.Repeat([]byte("a"), 1<<20)}
	for _, expression := range []string{
		`s==twin`, `s~=twin`, `s<twin`, `s<=twin`, `s>twin`, `s>=twin`, `rawequal(s,twin)`, `{[s]=1}`, `KEYS[s]`, `rawget(KEYS,s)`, `tonumber(s)`,
		`redis.sha1hex(s)`, `s:find('b')`, `s:find(twin,1,true)`, `s:lower()`, `table.sort(ARGV)`, `pcall(cjson.decode,s)`, `redis.call('get',s)`,
	} {
		if _, err := runOn(vm, `local s,twin=ARGV[1],ARGV[2] local _=`+expression, req); err != nil || vm.Spent() < 1<<20/compareRate {
			t.Errorf("%s cost %d: %v", expression, vm.Spent(), err)
		}
	}
}

func TestWorkOfTheHost(t *testing.T) {
	vm, req := smallVM(), request()
	req.Call = func([][]byte) (kv.Value, error) { vm.Spend(vm.m.limit.work / 2); return kv.Null, nil }
	if _, err := runOn(vm, `return redis.call('a')`, req); err != nil {
		t.Fatal(err)
	}
	req.Spent = vm.Spent()
	if _, err := runOn(vm, `return redis.call('a')`, req); !errors.Is(err, ErrLimit) {
		t.Errorf("the second script of a transaction: %v", err)
	}
}

// The results must not depend on where a string is cut into slices.
func TestSliceBoundaries(t *testing.T) {
	vm := NewVM()
	for size := sliceBytes - 3; size <= sliceBytes+3; size++ {
		want := fmt.Sprintf(`*[%d %q 1 1 _]`, size+1, SHA([]byte(strings.Repeat("a", size)+"bcd")))
		source := fmt.Sprintf(`local a=string.rep('a',%d) local s=a..'bcd' return {s:find('bcd',1,true),redis.sha1hex(s),s<a..'bce',s==a..'bcd',s==a..'bce'}`, size)
		if got := eval(t, vm, source); got != want {
			t.Errorf("size %d: %s, want %s", size, got, want)
		}
	}
}

func TestLargeScriptsFit(t *testing.T) {
	testenv.Integration(t)
	value, key := bytes.Repeat([]byte("v"), 64<<20), []byte("bull:queue:1234567")
	req := &Request{Args: [][]byte{value}, Immutable: true, Call: func(args [][]byte) (kv.Value, error) {
		switch string(args[0]) {
		case "get":
			return kv.Bulk(bytes.Clone(value)), nil
		case "hmget":
			return kv.Array(bulks("1700000000000", "name")), nil
		}
		return kv.OK, nil
	}}
	vm := NewVM()
	for source, keys := range map[string]int{
		`local r={} for i=1,4 do r[i]=redis.call('get',i) redis.call('set',i,ARGV[1]:sub(2)..i) end return r`: 0,
		`return cmsgpack.unpack(cmsgpack.pack(cjson.decode(cjson.encode({ARGV[1]}))))`:                        0,
		`return {pcall(redis.call,'del',unpack(KEYS))}`:                                                       1e6,
		`local r={} for i,key in ipairs(KEYS) do
			r[i]=redis.call('hmget',key,'timestamp','name') redis.call('set',key..':copy',i) redis.call('del',key,key..':logs')
		end return r`: 1e6,
	} {
		s, err := Compile([]byte(source))
		if err != nil {
			t.Fatal(err)
		}
		req.Keys = slices.Repeat([][]byte{key}, keys)
		if reply, err := vm.Run(s, req); err != nil || len(reply.Items) == 0 || reply.Items[0].Type == kv.TypeNull {
			t.Errorf("%s: %.200s, %v", source, reply.Bytes, err)
		}
		t.Logf("%d%% of the work limit", 100*vm.Spent()/limits.ScriptWorkMax)
	}
}

func TestGarbageIsNotHeld(t *testing.T) {
	vm := smallVM()
	vm.m.limit.work = 1 << 62
	for _, source := range []string{
		`for i=1,100 do local s=string.rep('x',1e6) end`,
		`for i=1,3e4 do local t={redis.call('ping'),function() return i end} end`,
		`local s,t=string.rep('x',1e6),{} for i=1,1e4 do t[i]=s:sub(i) end`,
		`string.gsub(string.rep('x',100),'.',function() return #string.rep('y',1e6) end)`,
	} {
		eval(t, vm, source)
	}
}

func TestLayout(t *testing.T) {
	own, theirs := reflect.TypeFor[tableFields](), reflect.TypeFor[lua.LTable]()
	if own.Size() != theirs.Size() {
		t.Fatal("lua.LTable has changed its size")
	}
	for i := range own.NumField() {
		if a, b := own.Field(i), theirs.Field(i); a.Name != b.Name || a.Type != b.Type || a.Offset != b.Offset {
			t.Errorf("lua.LTable has %v where %v is expected", b, a)
		}
	}
	L := NewVM().m.state(0)
	L.Push(lua.LTrue)
	if stack := stackOf(L); !slices.Equal(stack, []lua.LValue{lua.LTrue}) {
		t.Errorf("the stack is %v", stack)
	}
	for results := range 2 {
		L.Push(L.NewFunction(func(L *lua.LState) int {
			if discardsResults(L) != (results == 0) {
				t.Errorf("discardsResults is wrong for %d results", results)
			}
			return 0
		}))
		L.Call(0, results)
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
	`local t={} while true do t[#t+1]=string.rep('x',1e5):sub(1,1) end`,
	`local t={} while true do t[#t+1]=string.rep('x',1e5):gmatch('y') end`,
	`local t={} while true do t[#t+1]=redis.call('echo',string.rep('x',1e5)) end`,
	`local t={} while true do t[#t+1]=select(2,pcall(function() error(string.rep('x',1e5)) end)) end`,
	`local s=string.rep('x',1e5)..'y' local function f() s:gsub('y',f) end f()`,
	`local function f() local t={string.rep('x',1e5),string.rep('x',1e5)} table.sort(t,function() t[1],t[2]=nil f() end) end f()`,
}

func TestMemoryLimit(t *testing.T) {
	vm := smallVM()
	vm.m.limit.work = 1 << 62
	expectLimit(t, vm, "memory", memoryHogs...)
	if _, err := runOn(vm, `local t={} for i=1,28 do t={t,t} end return t`, request()); !errors.Is(err, ErrLimit) {
		t.Errorf("a reply of 2^28 arrays: %v", err)
	}
	if _, err := runOn(vm, `local s=string.rep('x',1e6) return {s,s,s,s,s}`, request()); !errors.Is(err, ErrLimit) {
		t.Errorf("a reply of 5 MB: %v", err)
	}
}

func liveHeap() int {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

func TestCachedScriptsKeepNoDroppedStack(t *testing.T) {
	const source = `local rep=string.rep local function f(n) return n>0 and f(n-1) or rep('v',8*2^20) end
		return #f(1)+select('#',unpack({},1,2^19))`
	vm, before := NewVM(), liveHeap()
	var cached []*Script
	for range 8 {
		s, err := Compile([]byte(source))
		if err != nil {
			t.Fatal(err)
		}
		if reply, err := vm.Run(s, request()); reply.Int != 8<<20+1<<19 {
			t.Fatal(render(reply), err)
		}
		cached = append(cached, s)
	}
	if kept := liveHeap() - before; kept > 8<<20 {
		t.Errorf("%d scripts keep %d MiB alive", len(cached), kept>>20)
	}
	runtime.KeepAlive(cached)
}

// TestChargesCoverTheHeap compares what a script is charged with the heap that it keeps alive.
func TestChargesCoverTheHeap(t *testing.T) {
	for _, step := range []string{
		`t[i]=i+0.5`, `t[i*2]=i`, `t['k'..i]=i`, `t={t}`, `t={next=t}`, `t={t,next=t,[2.5]=1}`, `local u={} u.next=t u[true]=1 t=u`,
		`local g=t t=function() return g end`, `t[i]=loadstring('return function() end')`, `t[i]=string.gmatch('a','b')`,
	} {
		vm, req := NewVM(), request()
		var heaps, charges []int
		req.Call = func([][]byte) (kv.Value, error) {
			heaps, charges = append(heaps, liveHeap()), append(charges, vm.m.heap.allocated)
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
	vm := NewVM()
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
