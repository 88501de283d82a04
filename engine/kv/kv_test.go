package kv

import (
	"bytes"
	"strings"
	"testing"
)

func TestTable(t *testing.T) {
	for i := range table {
		c := &table[i]
		if Lookup([]byte(c.Name)) != c || c.Name != strings.ToLower(c.Name) {
			t.Errorf("%s: the name must be unique and in lower case", c.Name)
		}
		if c.Run == nil || c.Writes() == strings.Contains(c.Flags, "readonly") {
			t.Errorf("%s: want Run, and either write as the first flag or the flag readonly", c.Name)
		}
		if keyless := c.First == 0 && c.NumKeys == 0; keyless != (c.KeyFlags == "") || keyless && !strings.Contains(c.Categories, "keyspace") || c.First != 0 && c.Step == 0 {
			t.Errorf("%s: without First, Step and KeyFlags, access rules and --upstream cannot see its keys", c.Name)
		}
	}
}

// The encoding is stored with client sessions, so it is pinned.
func TestValueEncoding(t *testing.T) {
	v := Array([]Value{Null, Int(-2), OK, Error("ERR x"), Bulk(nil), Array(nil)})
	if got, want := string(v.AppendTo(nil)), "\x05\x06\x00\x01\x03\x02\x02OK\x03\x05ERR x\x04\x00\x05\x00"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if _, err := Decode(append(bytes.Repeat([]byte{byte(TypeArray), 1}, MaxDepth+1), 0)); err == nil {
		t.Error("arrays nested too deeply were accepted")
	}
}

func FuzzDecode(f *testing.F) {
	for _, v := range []Value{Null, Int(-1 << 63), Array([]Value{OK, Error("ERR x"), Array([]Value{Bulk([]byte("v"))})})} {
		f.Add(v.AppendTo(nil))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		v, err := Decode(b)
		if again := v.AppendTo(nil); err == nil && (!bytes.Equal(again, b) || len(b) != v.Size() || len(b) > v.MaxSize()) {
			t.Errorf("%q decodes to %+v, which encodes to %q and claims at most %d bytes", b, v, again, v.MaxSize())
		}
	})
}
