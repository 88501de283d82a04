package script

import (
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"testing"
	"unicode/utf8"

	"tercet.dev/tercet/engine/kv"
)

// withArgs returns a function that runs source under small limits, and fails the test if the run panics.
func withArgs(f *testing.F, source string) func(t *testing.T, args ...[]byte) kv.Value {
	s, err := Compile([]byte(source))
	if err != nil {
		f.Fatal(err)
	}
	vm := smallVM()
	return func(t *testing.T, args ...[]byte) kv.Value {
		reply, err := vm.Run(s, &Request{Args: args})
		if err != nil && !errors.Is(err, ErrLimit) {
			t.Fatal(err)
		}
		return reply
	}
}

func FuzzScript(f *testing.F) {
	_, cases := readCases(f)
	for _, c := range cases {
		f.Add(c.source)
	}
	vm := smallVM()
	f.Fuzz(func(t *testing.T, source string) {
		reply, err := runOn(vm, source, request())
		if err != nil && !errors.Is(err, ErrLimit) || strings.Contains(reply, "user_script: internal error") {
			t.Fatal(reply, err)
		}
	})
}

func FuzzLibrary(f *testing.F) {
	f.Add("#!lua name=a\nlocal function f(keys) return keys end redis.register_function('f', f)")
	f.Add("#!LUA NAME='b'\nserver.register_function{function_name='g', description=1, flags={'no-writes'}, callback=redis.register_function}")
	vm := smallVM()
	f.Fuzz(func(t *testing.T, source string) {
		library, err := CompileLibrary([]byte(source))
		if err != nil {
			return
		}
		functions, err := vm.Functions(library, &Request{})
		if err != nil && strings.Contains(err.Error(), "ERR internal error") {
			t.Fatal(err)
		}
		for _, function := range functions[:min(len(functions), 4)] {
			req := request()
			req.Function = function.Name
			if _, err := vm.Run(library, req); err != nil && !errors.Is(err, ErrLimit) {
				t.Fatal(err)
			}
		}
	})
}

// FuzzJSON checks that a document which encoding/json accepts keeps its meaning through cjson.
func FuzzJSON(f *testing.F) {
	f.Add([]byte(`{"a":["\u00e9\ud83d\ude00\n",true,null,{"b":"/"}]}`))
	f.Add([]byte(`[-1.5e3,0x`))
	roundTrip := withArgs(f, `return cjson.encode(cjson.decode(ARGV[1]))`)
	f.Fuzz(func(t *testing.T, text []byte) {
		reply := roundTrip(t, text)
		var want, got any
		if reply.IsNull() || !utf8.Valid(text) || json.Unmarshal(text, &want) != nil {
			return
		}
		if reply.Type == kv.TypeError {
			if e := string(reply.Bytes); !strings.Contains(e, "unicode escape") && !strings.Contains(e, "nested") {
				t.Fatal(e)
			}
			return
		}
		if err := json.Unmarshal(reply.Bytes, &got); err != nil || !reflect.DeepEqual(got, asCJSON(want)) {
			t.Fatalf("%s became %s (%v)", text, reply.Bytes, err)
		}
	})
}

// asCJSON applies cjson's losses: 14 digits, and an empty array becomes an object.
func asCJSON(value any) any {
	switch v := value.(type) {
	case float64:
		value, _ = parseNumber(formatNumber(v))
	case map[string]any:
		for key := range v {
			v[key] = asCJSON(v[key])
		}
	case []any:
		if len(v) == 0 {
			return map[string]any{}
		}
		for i := range v {
			v[i] = asCJSON(v[i])
		}
	}
	return value
}

func FuzzMessagePack(f *testing.F) {
	f.Add([]byte("\x82\xa1a\x93\x01\xc0\xcb\x3f\xb9\x99\x99\x99\x99\x99\x9a\x02\xd9\x01x"))
	unpack := withArgs(f, `return cmsgpack.pack(cmsgpack.unpack(ARGV[1]))`)
	f.Fuzz(func(t *testing.T, data []byte) {
		if packed := unpack(t, data); packed.Type == kv.TypeBulk {
			if again := unpack(t, packed.Bytes); again.Type == kv.TypeError && !strings.Contains(string(again.Bytes), "table index is nil") {
				t.Fatalf("%q cannot be unpacked: %s", packed.Bytes, again.Bytes)
			}
		}
	})
}

func FuzzPatternAndFormat(f *testing.F) {
	f.Add([]byte("f(a) 12"), []byte("^(%a+)%b()%s*()[^%]a-z]-%f[%d]%1?$"), []byte("%1 %-5.2s %q %05d"))
	run := withArgs(f, `local s,p,r=unpack(ARGV)
		pcall(string.gsub,s,p,r) pcall(string.format,r,s,-1.5,#s,0/0) pcall(function() for _ in s:gmatch(p) do end end)
		local ok,first,last=pcall(string.find,s,p)
		return not (ok and first) or first>=1 and first<=last+1 and last<=#s or {err='ERR match out of range'}`)
	f.Fuzz(func(t *testing.T, subject, pattern, format []byte) {
		if reply := run(t, subject, pattern, format); reply.Type == kv.TypeError {
			t.Fatal(string(reply.Bytes))
		}
	})
}

func FuzzStruct(f *testing.F) {
	f.Add([]byte(">!4Bc0 i3sxd"), []byte("\x02abcdefgh\x00ijklmnopqrstuvw"))
	run := withArgs(f, `local format,data=unpack(ARGV)
		pcall(struct.size,format) pcall(struct.pack,format,-1,data,2^70,0/0)
		local got={pcall(struct.unpack,format,data)}
		return not got[1] or got[#got]<=#data+1 or {err='ERR read past the end'}`)
	f.Fuzz(func(t *testing.T, format, data []byte) {
		if reply := run(t, format, data); reply.Type == kv.TypeError {
			t.Fatal(string(reply.Bytes))
		}
	})
}
