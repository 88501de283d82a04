package script

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"tercet.dev/tercet/engine/kv"
)

func bulks(items ...string) (values []kv.Value) {
	for _, item := range items {
		values = append(values, kv.Bulk([]byte(item)))
	}
	return values
}

// cannedCall replies as a server with the keys that startValkey creates.
func cannedCall(args [][]byte) (kv.Value, error) {
	switch string(args[0]) {
	case "echo":
		return kv.Bulk(args[len(args)-1]), nil
	case "ping":
		return kv.Value{Type: kv.TypeStatus, Bytes: []byte("PONG")}, nil
	case "exists":
		return kv.Int(1), nil
	case "hgetall":
		return kv.Map(bulks("f", "v")), nil
	case "smembers":
		return kv.Set(bulks("m")), nil
	case "zscore":
		return kv.Double(1.5), nil
	case "zrange":
		return kv.Pairs(append(bulks("a"), kv.Double(1.5))), nil
	case "incr":
		return kv.Error("WRONGTYPE Operation against a key holding the wrong kind of value"), nil
	}
	return kv.Null, nil
}

func request() *Request {
	return &Request{Keys: [][]byte{[]byte("key")}, Args: [][]byte{[]byte("arg"), []byte("3")}, Call: cannedCall}
}

// render writes a reply on one line, with the type markers of RESP3.
func render(v kv.Value) string {
	switch v.Type {
	case kv.TypeNull:
		return "_"
	case kv.TypeInt:
		return fmt.Sprint(v.Int)
	case kv.TypeBool:
		return "#" + "ft"[v.Int:v.Int+1]
	case kv.TypeBulk:
		return fmt.Sprintf("%q", v.Bytes)
	}
	var items []string
	for _, item := range v.Items {
		items = append(items, render(item))
	}
	if marker, ok := map[kv.Type]string{kv.TypeArray: "*", kv.TypeMap: "%", kv.TypeSet: "~"}[v.Type]; ok {
		return marker + "[" + strings.Join(items, " ") + "]"
	}
	return map[kv.Type]string{kv.TypeStatus: "+", kv.TypeError: "-", kv.TypeDouble: ","}[v.Type] + string(v.Bytes)
}

func runOn(vm *VM, source string, req *Request) (string, error) {
	s, err := Compile([]byte(source))
	if err != nil {
		return "-" + err.Error(), nil
	}
	reply, err := vm.Run(s, req)
	return strings.ReplaceAll(render(reply), s.SHA, "SHA"), err
}

func eval(t testing.TB, vm *VM, source string) string {
	t.Helper()
	reply, err := runOn(vm, source, request())
	if err != nil {
		t.Errorf("%.200s: %v", source, err)
	}
	return reply
}

const casesFile, replyPrefix = "testdata/scripts.txt", "\t=> "

type testCase struct {
	line          int
	source, reply string
}

func readCases(t testing.TB) (lines []string, cases []testCase) {
	text, err := os.ReadFile(casesFile)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.SplitSeq(string(text), "\n") {
		if reply, ok := strings.CutPrefix(line, replyPrefix); ok {
			cases[len(cases)-1].reply = reply
			continue
		}
		if line != "" && !strings.HasPrefix(line, "# ") {
			cases = append(cases, testCase{line: len(lines), source: strings.ReplaceAll(line, `\N`, "\n")})
		}
		lines = append(lines, line)
	}
	return lines, cases
}

// TestCases runs on two VMs at once, so that the race detector sees any write to what they share.
func TestCases(t *testing.T) {
	_, cases := readCases(t)
	var wg sync.WaitGroup
	for n := range 2 {
		wg.Go(func() {
			vm := NewVM()
			for _, c := range cases {
				if got := eval(t, vm, c.source); got != c.reply && n == 0 {
					t.Errorf("%s\n got %s\nwant %s", c.source, got, c.reply)
				}
			}
		})
	}
	wg.Wait()
}

// These results are Tercet's own: Valkey's depend on addresses, or are worded differently.
func TestOwnResults(t *testing.T) {
	const syntax = "-ERR Error compiling script (new function): user_script:"
	vm := NewVM()
	for source, want := range map[string]string{
		`local r='' for k in pairs(bit) do r=r..k..' ' end return r`:     `"arshift band bnot bor bswap bxor lshift rol ror rshift tobit tohex "`,
		`local t={z=1,a=2} t.m=3 t[9]=4 return cjson.encode(t)`:          `"{\"z\":1,\"a\":2,\"m\":3,\"9\":4}"`,
		`return cmsgpack.pack({z=1,a=2})`:                                `"\x82\xa1z\x01\xa1a\x02"`,
		`local t={} return {tostring(t),tostring(type),tostring(t)}`:     `*["table: 0x00000001" "function: 0x00000002" "table: 0x00000001"]`,
		`local t={} t[1]=t return t`:                                     strings.Repeat("*[", 30) + "-ERR reached lua stack limit" + strings.Repeat("]", 30),
		`local function f() return pcall(f) end return (select(-1,f()))`: `"C stack overflow"`,
		`local f f()`:                          "-ERR user_script:1: attempt to call a non-function value script: SHA, on @user_script:1.",
		"return 1\n+":                          syntax + "2: syntax error near '<eof>'",
		"\nreturn 'a\n":                        syntax + "3: unterminated string near 'a'",
		"break":                                syntax + "1: no loop to break",
		"::x::":                                syntax + "1: Lua 5.1 has no labels",
		"goto goto":                            syntax + "1: parse error near 'goto'",
		"return select('#',unpack({},1,2^20))": "1048576",
		"unpack({},1,8001)":                    "-ERR user_script:1: too many results to unpack script: SHA, on @user_script:1.",
		"return 1e+":                           syntax + "1: malformed number near '1e+\xff'",
		"\x1bLua":                              syntax + "1: Invalid token near '\x1b'",
		`return {loadstring('+')}`:             `*[]`,
	} {
		if got := eval(t, vm, source); got != want {
			t.Errorf("%s\n got %q\nwant %q", source, got, want)
		}
	}
}

func TestShebang(t *testing.T) {
	s, err := Compile([]byte("#!lua flags=no-writes,allow-oom\nreturn 1"))
	if err != nil || !s.Shebang || s.Flags != NoWrites|AllowOOM {
		t.Fatalf("%+v, %v", s, err)
	}
}

func TestRunsAreIndependent(t *testing.T) {
	vm := NewVM()
	eval(t, vm, `redis.setresp(3) math.randomseed(1) KEYS.x=1 ARGV[1]='changed' setmetatable(KEYS,{})`)
	if got := eval(t, vm, `return {true,KEYS.x==nil,ARGV[1],getmetatable(KEYS)==nil}`); got != `*[1 1 "arg" 1]` {
		t.Error(got)
	}
	const random = `return {math.random(1e9),math.random(1e9)}`
	if first, second := eval(t, vm, random), eval(t, vm, random); first == second {
		t.Errorf("two runs drew %s", first)
	}
}

func TestACompiledScriptKeepsNothingOfItsLastRun(t *testing.T) {
	_, cases := readCases(t)
	first, second := NewVM(), NewVM()
	for _, c := range cases {
		s, err := Compile([]byte(c.source))
		if err != nil || !strings.Contains(c.source, "local") {
			continue
		}
		var spent []int
		for _, vm := range []*VM{first, first, second} {
			req := request()
			req.Immutable, req.Transient = true, true
			reply, err := vm.Run(s, req)
			if got := strings.ReplaceAll(render(reply), s.SHA, "SHA"); got != c.reply {
				t.Errorf("%s\n got %s, %v\nwant %s", c.source, got, err, c.reply)
			}
			spent = append(spent, vm.Spent())
		}
		if s.hoisted && first.Repeatable() && len(slices.Compact(spent)) != 1 {
			t.Errorf("%s: the work differs between runs", c.source)
		}
	}
}

func TestHost(t *testing.T) {
	vm, req := NewVM(), request()
	var calls, logged []string
	conflict := errors.New("conflict")
	req.Call = func(args [][]byte) (kv.Value, error) {
		calls = append(calls, fmt.Sprintf("%s in RESP%d", args, vm.RESP()))
		return kv.Null, conflict
	}
	req.Log = func(level int, message string) { logged = append(logged, fmt.Sprint(level, " ", message)) }
	req.Allowed = func(args [][]byte) (bool, error) { return string(args[0]) == "get", nil }
	_, err := runOn(vm, `redis.log(2, tostring(redis.acl_check_cmd('get')), tostring(redis.acl_check_cmd('set')))
		redis.setresp(3) xpcall(function() pcall(redis.pcall,'a',1) end, function() redis.call('b') end) redis.call('c')`, req)
	if !errors.Is(err, conflict) || !slices.Equal(calls, []string{"[a 1] in RESP3"}) || !slices.Equal(logged, []string{"2 true false"}) {
		t.Errorf("error %v, calls %q, log %q", err, calls, logged)
	}

	req.Call = func([][]byte) (kv.Value, error) { panic("bug") }
	if _, err := runOn(vm, `pcall(redis.call,'a') return 1`, req); err == nil || !strings.Contains(err.Error(), "internal error") {
		t.Errorf("a panic gave %v", err)
	}

	req.Call = func([][]byte) (kv.Value, error) { go vm.Kill(); return kv.Null, nil }
	vm.m.limit.work = 1 << 62
	if _, err := runOn(vm, `redis.call('a') while true do pcall(function() while true do end end) end`, req); !errors.Is(err, ErrKilled) {
		t.Errorf("Kill gave %v", err)
	}
	if got := eval(t, vm, `return 1`); got != "1" {
		t.Errorf("after Kill: %s", got)
	}
}

// BenchmarkRun runs a script that has the shape of BullMQ's moveToFinished, with twenty commands that cost nothing.
func BenchmarkRun(b *testing.B) {
	source, err := os.ReadFile("testdata/finish.lua")
	if err != nil {
		b.Fatal(err)
	}
	s, err := Compile(source)
	if err != nil {
		b.Fatal(err)
	}
	options, err := msgpack.Marshal(map[string]any{
		"token": "0b6f3c1e:17", "name": "worker", "lockDuration": 30000, "attempts": 3, "keep": map[string]int{"count": 1000}, "fpof": false, "idof": false,
	})
	if err != nil {
		b.Fatal(err)
	}
	replies := map[string]kv.Value{
		"GET": bulks("0b6f3c1e:17")[0], "HGET": bulks(`{"id":"41","queueKey":"bull:parents"}`)[0], "RPOPLPUSH": bulks("1235")[0], "XADD": bulks("1700000000000-0")[0],
		"SET": kv.OK, "HMSET": kv.OK, "ZREVRANGE": kv.Array(bulks("234")), "ZRANGEBYSCORE": kv.Array(nil), "HMGET": kv.Array(make([]kv.Value, 2)),
		"HGETALL": kv.Map(bulks("name", "email", "data", `{"to":"a@example.com"}`, "opts", "{}", "timestamp", "1700000000000", "delay", "0", "priority", "0")),
	}
	req := &Request{
		Immutable: true, Transient: true,
		Keys: bytes.Fields([]byte(strings.Repeat("bull:queue:key ", 14))),
		Args: [][]byte{options, []byte("bull:queue:"), []byte("1234"), []byte("1700000000000")},
		Call: func(args [][]byte) (kv.Value, error) {
			if reply, ok := replies[string(args[0])]; ok {
				return reply, nil
			}
			return kv.Int(1), nil
		},
	}
	vm := NewVM()
	b.ReportAllocs()
	for b.Loop() {
		if reply, err := vm.Run(s, req); err != nil || reply.Type != kv.TypeArray {
			b.Fatal(render(reply), err)
		}
	}
}
