package kv

import (
	"fmt"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/feature"
)

// countingRows counts the accesses to its rows, and the bytes that are written.
type countingRows struct {
	*Overlay
	reads, scans, writes, written int
}

func (r *countingRows) Get(key []byte) ([]byte, bool, error) {
	r.reads++
	return r.Overlay.Get(key)
}

func (r *countingRows) Step(from, to []byte, skips *Skips, visit func(key, value []byte) bool) ([]byte, error) {
	r.scans++
	return r.Overlay.Step(from, to, skips, visit)
}

func (r *countingRows) Scan(from, to []byte, visit func(key, value []byte) bool) error {
	r.scans++
	return r.Overlay.Scan(from, to, visit)
}

func (r *countingRows) Set(key, value []byte) {
	r.writes, r.written = r.writes+1, r.written+len(key)+len(value)
	r.Overlay.Set(key, value)
}

func (r *countingRows) Delete(key []byte) {
	r.writes++
	r.Overlay.Delete(key)
}

// memory is a keyspace in memory.
type memory struct {
	Keyspace
	tb   testing.TB
	rows *countingRows
}

func newMemory(tb testing.TB) *memory {
	rows := &countingRows{Overlay: NewOverlay(nil)}
	return &memory{Keyspace{Rows: rows, Level: feature.Max, Sweeper: new(Sweeper), Now: 1000, Wall: 1_800_000_000_000, Room: 4 << 20}, tb, rows}
}

func lookupWord(name string) *Command { return Lookup([]byte(strings.ToLower(name))) }

// try runs a command, and checks that it writes only if it may and has succeeded, and that it looks only at the keys it declares.
func (m *memory) try(words ...string) (Value, error) {
	m.tb.Helper()
	args := make([][]byte, len(words))
	for i, word := range words {
		args[i] = []byte(word)
	}
	args[0] = []byte(strings.ToLower(words[0]))
	cmd := Lookup(args[0])
	if !cmd.Accepts(len(args)) {
		return Error("ERR wrong number of arguments for '" + cmd.Name + "' command"), nil
	}
	declared := map[string]bool{}
	cmd.EachKey(args, func(i int, _ string) { declared[words[i]] = true })
	m.OnRead = func(_ int, key []byte) {
		if !declared[string(key)] && !cmd.ReadsAnyKey(args) {
			m.tb.Errorf("%.40q looks at the undeclared key %q", words, key)
		}
	}
	writes := m.rows.writes
	reply, err := m.Run(cmd, args)
	m.OnRead = nil
	w := workspaces.Get().(*workspace)
	clear(w.arena[:]) // spoils any row or reply that refers to it
	workspaces.Put(w)
	if m.rows.writes != writes && (err != nil || reply.Type == TypeError || !cmd.Writes() || cmd.Awaits != KindNone && reply.IsNull()) {
		m.tb.Fatalf("%.40q changed rows, with the result %s, %v", words, show(reply), err)
	}
	return reply, err
}

func (m *memory) do(words ...string) Value {
	m.tb.Helper()
	reply, err := m.try(words...)
	if err != nil {
		m.tb.Fatalf("%.40q: %v", words, err)
	}
	return reply
}

// want runs a command whose words are separated by spaces.
func (m *memory) want(command, want string) {
	m.tb.Helper()
	if got := show(m.do(strings.Fields(command)...)); got != want {
		m.tb.Errorf("%.80s: got %.200s, want %.200s", command, got, want)
	}
}

// show returns a reply's text without its types.
func show(v Value) string {
	switch v.Type {
	case TypeNull, TypeNullArray:
		return "null"
	case TypeInt:
		return fmt.Sprint(v.Int)
	case TypeArray, TypeMap, TypeSet, TypePairs:
		return fmt.Sprint(texts(v))
	}
	return string(v.Bytes)
}

func texts(v Value) []string {
	out := make([]string, len(v.Items))
	for i, item := range v.Items {
		out[i] = show(item)
	}
	return out
}

// fill runs a command with n items in all, in batches.
func (m *memory) fill(command, key string, n int, item func(i int) []string) {
	for i := 0; i < n; {
		words := []string{command, key}
		for end := min(i+1000, n); i < end; i++ {
			words = append(words, item(i)...)
		}
		m.do(words...)
	}
}

// Changes visits the rows that exist.
func (r *countingRows) Changes(visit func(key string, value []byte) bool) {
	r.Overlay.Changes(func(key string, value []byte) bool { return value == nil || visit(key, value) })
}

func (r *countingRows) Len() (n int) {
	r.Changes(func(string, []byte) bool { n++; return true })
	return n
}
