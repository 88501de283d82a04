package kv

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
)

// sweep runs Sweep until nothing is due, and returns the number of calls that changed rows.
func (m *memory) sweep(limit int) (calls int) {
	m.tb.Helper()
	for m.Sweeper.Next() <= m.Now {
		before := m.rows.writes
		if _, err := m.Sweep(limit); err != nil {
			m.tb.Fatal(err)
		}
		calls += btoi(m.rows.writes != before)
	}
	return calls
}

// wantNoRows checks that only the last object ID is stored.
func (m *memory) wantNoRows() {
	m.tb.Helper()
	m.rows.Changes(func(key string, _ []byte) bool {
		if key != string(rune(rowLastID)) {
			m.tb.Fatalf("the row %q remains", key)
		}
		return true
	})
}

// wantCheap runs a command, which may write a few chunks at most.
func (m *memory) wantCheap(command, want string, reads int) {
	m.tb.Helper()
	before := *m.rows
	m.want(command, want)
	if m.rows.written-before.written > 3*chunkBytes || m.rows.reads-before.reads > reads {
		m.tb.Errorf("%s read %d rows and wrote %d bytes", command, m.rows.reads-before.reads, m.rows.written-before.written)
	}
}

func TestLargestValues(t *testing.T) {
	if testing.Short() {
		t.Skip("takes hundreds of MiB")
	}
	const size = limits.LargeValueBytesMax
	m := newMemory(t)
	m.Room = size + 1024
	value := bytes.Repeat([]byte("0123456789abcde\n"), size/16+1)
	run := func(words string, last ...[]byte) Value {
		args := append(bytes.Fields([]byte(words)), last...)
		reply, err := m.Run(Lookup(args[0]), args)
		if err != nil {
			t.Fatalf("%s: %v", words, err)
		}
		return reply
	}
	for _, c := range [][2]string{{"set k", "getdel k"}, {"hset k f", "hgetdel k fields 1 f"}, {"rpush k", "lpop k"}, {"sadd k", "spop k"}, {"zadd k 1", "zpopmin k"}} {
		if got := show(run(c[0], value[:size+1])); got != "ERR string exceeds maximum allowed size (64 MiB)" {
			t.Errorf("%s with too long a value: %.80s", c[0], got)
		}
		run(c[0], value[:size])
		reply := run(c[1])
		if len(reply.Items) > 0 {
			reply = reply.Items[0]
		}
		if !bytes.Equal(reply.Bytes, value[:size]) {
			t.Errorf("%s returned %d other bytes", c[1], len(reply.Bytes))
		}
		m.wantNoRows()
	}
}

func TestLongStringsCostWhatTheyTouch(t *testing.T) {
	const tooLong = "ERR string exceeds maximum allowed size (64 MiB)"
	m := newMemory(t)
	m.do("SET", "s", strings.Repeat("x", 1<<20))
	for _, c := range [][2]string{
		{"APPEND s yz", "1048578"}, {"SETRANGE s 16383 ab", "1048578"}, {"GETRANGE s 16382 16385", "xabx"}, {"SETRANGE s 67108861 en", "67108863"},
		{"GETRANGE s -3 -1", "\x00en"}, {"SETBIT s 300000000 1", "0"}, {"GETBIT s 300000000", "1"}, {"BITCOUNT s 37500000 37500001", "1"},
		{"BITFIELD s OVERFLOW SAT INCRBY u16 #9000000 70000", "[65535]"}, {"APPEND s d", "67108864"}, {"RENAME s t", "OK"}, {"STRLEN t", "67108864"},
		{"APPEND t x", tooLong}, {"SETBIT t 536870912 1", tooLong}, {"BITFIELD t SET u8 536870905 1", tooLong}, {"GETBIT t 4294967295", "0"},
	} {
		m.wantCheap(c[0], c[1], 8)
	}
	m.want("BITPOS t 1 20000000", "300000000")
	m.want("BITOP OR u t nokey", "67108864")
	m.want("COPY t v", "1")
	if m.rows.Bytes() > 4<<20 {
		t.Errorf("three sparse strings with 1 MiB of data take %d bytes", m.rows.Bytes())
	}
	before := m.rows.reads
	if _, err := m.try("GET", "t"); errs.CodeOf(err) != errs.ReplyTooLarge || m.rows.reads > before+2 {
		t.Errorf("a reply that does not fit: %v after %d reads", err, m.rows.reads-before)
	}
	m.want("DEL t u v", "3")
	m.wantNoRows()
}

func TestLongElementsAreNotRewritten(t *testing.T) {
	m, long := newMemory(t), strings.Repeat("x", 1<<20)
	m.do("HSET", "h", "data", long)
	m.wantCheap("HSET h progress 1", "1", 2)
	m.wantCheap("HEXPIRE h 100 FIELDS 1 data", "[1]", 8)
	m.wantCheap("HSTRLEN h data", "1048576", 2)
	m.do("RPUSH", "l", "a", long)
	m.wantCheap("LPUSH l b", "3", 2)
	m.wantCheap("LMOVE l other RIGHT LEFT", long, 75)
	m.wantCheap("RENAME other moved", "OK", 8)
	m.want("DEL l", "1")
	m.sweep(10)
	m.want("LPOP moved", long)
	m.rows.Changes(func(key string, value []byte) bool {
		if len(value) > chunkBytes {
			t.Errorf("the row %q has %d bytes", key, len(value))
		}
		return true
	})
}

// A hash whose header has only references is still scanned in steps.
func TestScanOfLongValues(t *testing.T) {
	m, seen := newMemory(t), map[string]bool{}
	m.fill("HSET", "h", 20, func(i int) []string { return []string{strconv.Itoa(i), strings.Repeat("x", 10_000)} })
	m.Room = 50_000
	for cursor := ""; cursor != "0"; {
		reply := m.do("HSCAN", "h", "0"+cursor, "COUNT", "100")
		for i, item := range texts(reply.Items[1]) {
			seen[item] = i%2 == 0
		}
		cursor = show(reply.Items[0])
	}
	if len(seen) != 21 {
		t.Errorf("got %d different names and values", len(seen))
	}
}

func TestDeletedListIsFreedInSteps(t *testing.T) {
	for _, command := range []string{"DEL l", "LTRIM l 1 0", "PEXPIRE l 1", "MOVE l 1", "RENAME short l"} {
		m := newMemory(t)
		m.fill("RPUSH", "l", 100, func(i int) []string { return []string{fmt.Sprint(i, strings.Repeat("x", inlineBytes))} })
		m.do("SET", "short", "v")
		if n := m.accesses(func() { m.do(strings.Fields(command)...) }); n > 20 && command != "MOVE l 1" {
			t.Errorf("%s accesses %d rows", command, n)
		}
		m.Now++
		if calls := m.sweep(10); calls < 10 || calls > 12 {
			t.Errorf("%s: 100 blobs were freed in %d steps of 10", command, calls)
		}
		m.do("DEL", "l", "short")
		m.DB = 1
		if command == "MOVE l 1" {
			m.want("LINDEX l 99", "99"+strings.Repeat("x", inlineBytes))
			m.want("LTRIM l 99 99", "OK")
			m.checkRows("l")
			m.do("RPOP", "l")
		}
		m.wantNoRows()
	}
}

// TestStringModel begins at feature level 3, so it also covers the conversion of a string that is one row.
func TestStringModel(t *testing.T) {
	r := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	size := func() int {
		return max(0, []int{0, inlineBytes, chunkBytes, 2 * chunkBytes, 20 * chunkBytes}[r.IntN(5)]+r.IntN(5)-2)
	}
	for range 20 {
		m, model := newMemory(t), []byte{}
		m.Level = FirstLevel
		for step := range 30 {
			if step == 3 {
				m.Level = feature.Level4
			}
			data, offset := bytes.Repeat([]byte{byte('a' + step)}, 1+size()%(3*chunkBytes)), size()
			switch op := r.IntN(5); {
			case op == 0 || step == 0:
				m.do("SET", "s", string(data))
				model = data
			case op == 1:
				m.do("APPEND", "s", string(data))
				model = append(model, data...)
			case op == 2:
				m.do("COPY", "s", "t")
				m.do("RENAME", "t", "s")
			default:
				m.do("SETRANGE", "s", strconv.Itoa(offset), string(data))
				model = append(model, make([]byte, max(0, offset+len(data)-len(model)))...)
				copy(model[offset:], data)
			}
			from, to := indexRange(int64(offset/2), int64(offset), len(model))
			if !bytes.Equal(m.do("GET", "s").Bytes, model) || !bytes.Equal(m.do("GETRANGE", "s", fmt.Sprint(offset/2), fmt.Sprint(offset)).Bytes, model[from:to]) {
				t.Fatalf("after step %d the string differs from the model", step)
			}
		}
		m.do("DEL", "s")
		m.wantNoRows()
	}
}

// TestUpgradeKeepsReplies runs the commands of level 3 on a keyspace that stays there and on one that moves to level 4.
func TestUpgradeKeepsReplies(t *testing.T) {
	r := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	old, upgraded := newMemory(t), newMemory(t)
	old.Level, upgraded.Level, old.Room, upgraded.Room = FirstLevel, FirstLevel, math.MaxInt32, math.MaxInt32
	for i := range 1500 {
		if i == 500 {
			upgraded.Level = feature.Level4
		}
		f, v := strconv.Itoa(r.IntN(40)), strings.Repeat(strconv.Itoa(r.IntN(3)), []int{1, 3000, 5000, 20000}[r.IntN(4)])
		choices := [][]string{
			{"HSET", "h", f, v, "0", v}, {"HDEL", "h", f}, {"HGET", "h", f}, {"HSETNX", "h", f, v}, {"COPY", "h", "h2", "REPLACE"}, {"HGET", "h2", f},
			{"RPUSH", "l", v, f}, {"LPUSH", "l", v}, {"LMOVE", "l", "l2", "LEFT", "RIGHT"}, {"RPOPLPUSH", "l2", "l"}, {"LREM", "l", "2", v}, {"LSET", "l", f, v},
			{"LTRIM", "l", "1", "50"}, {"LRANGE", "l", f, "45"}, {"COPY", "l", "l2", "REPLACE"}, {"SORT", "l", "ALPHA", "LIMIT", "0", "9", "STORE", "l2"}, {"RPOP", "l2", "2"},
		}
		args := choices[r.IntN(len(choices))]
		if a, b := old.do(args...), upgraded.do(args...); !bytes.Equal(a.AppendTo(nil), b.AppendTo(nil)) {
			t.Fatalf("command %d, %.20q: the replies differ", i, args)
		}
		upgraded.checkRows(args[1])
	}
	upgraded.do("DEL", "h", "h2", "l", "l2")
	upgraded.sweep(7)
	upgraded.wantNoRows()
}

// A write beside a very long member rewrites its leaf, so it must exceed a small budget before it changes a row.
func TestWritesBesideALongMemberSpendInAdvance(t *testing.T) {
	m := newMemory(t)
	m.do("ZADD", "z", "1", strings.Repeat("x", 2*wideBytes), "2", "b")
	m.want("COPY z copy", "1")
	for _, key := range []string{"z", "copy"} {
		m.Budget = &Budget{Command: wideBytes}
		m.want("ZSCORE "+key+" b", "2")
		if reply := m.do("ZADD", key, "0", "a"); reply.Type != TypeError || !m.Budget.Exceeded {
			t.Errorf("ZADD %s: %s", key, show(reply))
		}
	}
}
