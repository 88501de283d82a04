package kv

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

func member(i int) []string { return []string{"job:" + strconv.Itoa(i)} }

func scoredMember(i int) []string { return []string{strconv.Itoa(i), "job:" + strconv.Itoa(i)} }

// fillSorted is a quicker fill with ZADD and scoredMember.
func (m *memory) fillSorted(key string, n int) {
	members := make([]scored, n)
	for i := range members {
		members[i] = scored{[]byte(member(i)[0]), float64(i)}
	}
	m.guard(func() Value {
		z := m.openZSet([]byte(key))
		z.fill(members)
		z.save()
		return Null
	})
}

// accesses returns how many rows f reads and writes. It fails if f scans, because a scan would pass the tombstones of popped elements.
func (m *memory) accesses(f func()) int {
	m.tb.Helper()
	before := *m.rows
	f()
	if m.rows.scans != before.scans {
		m.tb.Error("rows were scanned")
	}
	return m.rows.reads - before.reads + m.rows.writes - before.writes
}

func TestPushAndPopDoNotDependOnLength(t *testing.T) {
	if testing.Short() {
		t.Skip("builds large keys")
	}
	const ops = 1000
	cost := func(n int) (list, sorted int) {
		m := newMemory(t)
		m.fill("RPUSH", "l", n, member)
		m.fillSorted("z", n/4)
		list = m.accesses(func() {
			for i := range ops {
				m.do("RPUSH", "l", member(n + i)[0])
				m.want("LPOP l", member(i)[0])
			}
		})
		return list, m.accesses(func() {
			for i := range ops {
				m.want("ZPOPMIN z", fmt.Sprintf("[job:%d %d]", i, i))
			}
		})
	}
	shortList, shortSorted := cost(10_000)
	longList, longSorted := cost(200_000)
	if longList > shortList*11/10 {
		t.Errorf("a list 20 times as long takes %d row accesses instead of %d", longList, shortList)
	}
	if longSorted > shortSorted+3*ops+ops/2 {
		t.Errorf("a sorted set 20 times as large takes %d row accesses instead of %d: more than one further level", longSorted, shortSorted)
	}
}

func TestRemovingNearlyEverythingIsCheap(t *testing.T) {
	m := newMemory(t)
	m.fill("RPUSH", "l", 30_000, member)
	m.fill("ZADD", "z", 3000, scoredMember)
	m.fill("SADD", "s", 3000, member)
	for _, c := range [][2]string{{"LTRIM l 15000 15001", "OK"}, {"ZREMRANGEBYRANK z 1 -2", "2998"}, {"SET s v", "OK"}} {
		if n := m.accesses(func() { m.want(c[0], c[1]) }); n > 12 {
			t.Errorf("%s accesses %d rows", c[0], n)
		}
	}
	m.want("LRANGE l 0 -1", "[job:15000 job:15001]")
	m.want("ZRANGE z 0 -1", "[job:0 job:2999]")
	if n := m.rows.Len(); n > 6 {
		t.Errorf("%d rows remain", n)
	}
}

// TestBulkEditsWriteEachNodeOnce: rewriting a path for every element would write about 4 KiB for each.
func TestBulkEditsWriteEachNodeOnce(t *testing.T) {
	const n = 2000
	for _, c := range []struct {
		add, remove string
		item        func(i int) []string
	}{{"SADD", "SREM", member}, {"ZADD", "ZREM", scoredMember}, {"HSET", "HDEL", func(i int) []string { return append(member(i), "v") }}} {
		m := newMemory(t)
		m.fill(c.add, "k", n, func(i int) []string { return c.item(2 * i) })
		add, remove := []string{c.add, "k"}, []string{c.remove, "k"}
		for i := range 2 * n {
			add, remove = append(add, c.item(i)...), append(remove, member(i)...)
		}
		for _, words := range [][]string{add, remove[:2+n], add, remove[:2+n], remove} {
			before := m.rows.written
			if got := m.do(words...).Int; got != n || m.rows.written-before > 200*n {
				t.Errorf("%s returned %d and wrote %d bytes", words[0], got, m.rows.written-before)
			}
			m.checkRows("k")
		}
		if left := m.rows.Len(); left != 1 {
			t.Errorf("%s left %d rows beside the last object ID", c.remove, left-1)
		}
	}
}

// TestBulkEditsOfAHugeKeyAreBounded: each element could pull another leaf into the write buffer.
func TestBulkEditsOfAHugeKeyAreBounded(t *testing.T) {
	m := newMemory(t)
	reply, _ := m.guard(func() Value {
		huge := tree{k: &m.Keyspace, count: 100_000_000, nodes: 2_000_000}
		huge.allowEdits(100_000)
		m.work = 0
		huge.allowEdits(200_000)
		return OK
	})
	if reply.Type != TypeError || m.work != 200_000*nodeBytes {
		t.Errorf("got %s after %d of work", show(reply), m.work)
	}
}

func TestRemovingManyOccurrences(t *testing.T) {
	m := newMemory(t)
	m.fill("RPUSH", "l", 3000, func(i int) []string { return []string{"x", strconv.Itoa(i)} })
	m.want("LREM l -2999 x", "2999")
	m.want("LRANGE l 0 3", "[x 0 1 2]")
	m.want("LLEN l", "3001")
	m.checkRows("l")
}

func TestJobIsOneRow(t *testing.T) {
	m := newMemory(t)
	m.do("HSET", "other", "f", "v")
	before := m.rows.Len()
	m.do("HSET", "job", "name", "mail", "data", strings.Repeat("d", 2000), "opts", `{"attempts":3}`, "timestamp", "1800000000000")
	m.want("HKEYS job", "[name data opts timestamp]")
	if n := m.rows.Len() - before; n != 1 {
		t.Errorf("the hash has %d rows", n)
	}
	// A large field is not rewritten with the others.
	m.do("HSET", "job", "data", strings.Repeat("d", 1<<20))
	before = m.rows.written
	m.want("HINCRBY job attempts 1", "1")
	if m.rows.written-before > 2*nodeBytes {
		t.Errorf("HINCRBY wrote %d bytes", m.rows.written-before)
	}
}

// memory.try checks that none of these failures changes a row.
func TestLimits(t *testing.T) {
	m := newMemory(t)
	m.Level = FirstLevel
	large := strings.Repeat("x", StringBytesMax)
	m.do("SET", "s", large)
	m.do("RPUSH", "l", large, large)
	m.do("SADD", "set", large[1:]+"1", large[1:]+"2")
	m.do("ZADD", "z", "1", large[1:]+"1", "2", large[1:]+"2")
	m.do("SADD", "small", "a")
	for _, command := range []string{"MGET s s", "LPOP l 2", "LMPOP 1 l LEFT COUNT 2", "SPOP set 2", "ZPOPMIN z 2", "ZMPOP 1 z MAX COUNT 2", "SRANDMEMBER small -9223372036854775807"} {
		if _, err := m.try(strings.Fields(command)...); errs.CodeOf(err) != errs.ReplyTooLarge {
			t.Errorf("%s: got %v, want a reply that is too large", command, err)
		}
	}
	const tooLong, tooMuch = "ERR string exceeds maximum allowed size (3 MiB)", "ERR the command would process too much data at once: use smaller ranges or fewer keys"
	m.want("APPEND s x", tooLong)
	m.want("SETRANGE s 9223372036854775807 x", tooLong)
	m.want("LCS s s", tooMuch)
	m.want("SUNIONSTORE small"+strings.Repeat(" set", 100), tooMuch)
	if _, err := m.try("MSET", "a", "1", strings.Repeat("k", limits.KeyBytesMax+1), "2"); errs.CodeOf(err) != errs.InvalidName {
		t.Errorf("a long key: got %v", err)
	}
	for _, command := range []string{"LPOP l", "SPOP set", "GETDEL s"} {
		if n := len(m.do(strings.Fields(command)...).Bytes); n < len(large) {
			t.Errorf("%s returned %d bytes", command, n)
		}
	}
}

func TestManyArgumentsAreNotTooMuchWork(t *testing.T) {
	m, large := newMemory(t), strings.Repeat("x", 10_000)
	m.do("SADD", "s", large)
	m.want("SREM s"+strings.Repeat(" absent", workMax/len(large)), "0")
}

func TestScanReturnsWhatStays(t *testing.T) {
	const n = 1000
	long := func(i int) string { return member(i)[0] + strings.Repeat("x", i%40) }
	for _, c := range []struct {
		add, remove, scan string
		item              func(i int) []string
	}{
		{"SADD", "SREM", "SSCAN", func(i int) []string { return []string{long(i)} }},
		{"HSET", "HDEL", "HSCAN", func(i int) []string { return []string{long(i), "v"} }},
		{"ZADD", "ZREM", "ZSCAN", func(i int) []string { return []string{strconv.Itoa(i), long(i)} }},
	} {
		m, seen, steps := newMemory(t), map[string]int{}, 0
		m.fill(c.add, "k", 2*n, c.item)
		for cursor := "0"; steps == 0 || cursor != "0"; steps++ {
			reply := m.do(c.scan, "k", cursor, "COUNT", "20")
			for item := range slices.Chunk(texts(reply.Items[1]), len(c.item(0))) {
				seen[item[0]]++
			}
			cursor = show(reply.Items[0])
			m.do(c.remove, "k", long(n+steps))
			m.do(append([]string{c.add, "k"}, c.item(2*n+steps)...)...)
		}
		for i := range n {
			if seen[long(i)] != 1 || steps < n/20 {
				t.Fatalf("%s returned %s %d times in %d steps", c.scan, long(i), seen[long(i)], steps)
			}
		}
	}
}

func TestRandomChoices(t *testing.T) {
	m, counts := newMemory(t), make([]int, 10)
	m.fill("SADD", "s", 1000, func(i int) []string { return []string{strconv.Itoa(i)} })
	for _, count := range []int{2, 500, -500} {
		for range 1000 / max(count, -count) {
			members := texts(m.do("SRANDMEMBER", "s", strconv.Itoa(count)))
			for _, member := range members {
				i, _ := strconv.Atoi(member)
				counts[i/100]++
			}
			if distinct := len(slices.Compact(slices.Sorted(slices.Values(members)))); len(members) != max(count, -count) || count > 0 && distinct != count {
				t.Fatalf("count %d gave %d members, %d of them distinct", count, len(members), distinct)
			}
		}
	}
	if slices.Min(counts) < 230 || slices.Max(counts) > 370 {
		t.Errorf("the tenths of the set were chosen %v times", counts)
	}
	// Replaying a log must pop the same members.
	m.Seed = 1
	m.want("SPOP s 3", "[33 743 432]")
	m.want("SCARD s", "997")
}

func TestStringExpiry(t *testing.T) {
	m := newMemory(t)
	m.do("SET", "kept", "1", "PX", "10")
	m.do("SET", "cleared", strings.Repeat("x", 2*inlineBytes), "PX", "10")
	m.do("SET", "persisted", "1", "PXAT", fmt.Sprint(m.Wall+10))
	m.do("SET", "later", "1")
	m.do("INCR", "kept")
	m.do("SET", "kept", "3", "KEEPTTL")
	m.do("GETSET", "cleared", "2")
	m.do("GETEX", "persisted", "PERSIST")
	m.do("GETEX", "later", "EX", "1")
	m.Now += 9
	m.want("MGET kept cleared persisted later", "[3 2 1 1]")
	m.Now++
	m.want("MGET kept cleared persisted later", "[null 2 1 1]")
	m.want("LPUSH kept a", "1")
	m.Now += 1000
	m.want("GET later", "null")
	m.want("LLEN kept", "1")
}

func TestLCSMemoryDoesNotGrowWithTheBudget(t *testing.T) {
	m := newMemory(t)
	m.Budget = &Budget{Command: limits.CommandWorkMax}
	m.do("SET", "s", strings.Repeat("x", 6000))
	if reply := m.do("LCS", "s", "s", "LEN"); reply.Type != TypeError {
		t.Errorf("got %s", show(reply))
	}
}

func TestSortByConstantInScript(t *testing.T) {
	m := newMemory(t)
	m.do("SADD", "s", "c", "a", "b")
	m.want("SORT s BY nosort", "[c a b]")
	m.InScript = true
	m.want("SORT s BY nosort", "[a b c]")
	m.want("SORT_RO s BY nosort DESC LIMIT 0 2", "[c b]")
}

func TestWait(t *testing.T) {
	for command, want := range map[string]string{
		"blpop a b 1.49": "[a b] 1.49s", "blmove a b left right 0": "[a] 0s", "brpoplpush a b 0.0001": "[a] 1ms", "bzmpop 2 2 a b min count 3": "[a b] 2s",
	} {
		var args [][]byte
		for word := range strings.FieldsSeq(command) {
			args = append(args, []byte(word))
		}
		keys, timeout := Lookup(args[0]).Wait(args)
		if got := fmt.Sprintf("%s %v", keys, timeout.Round(time.Microsecond)); got != want {
			t.Errorf("%s: got %s, want %s", command, got, want)
		}
	}
}

type unreadableRows struct{ Rows }

func (unreadableRows) Get([]byte) ([]byte, bool, error) { return nil, false, errors.New("bad disk") }

func TestUnreadableRow(t *testing.T) {
	m := newMemory(t)
	m.Rows = unreadableRows{m.rows}
	if _, err := m.try("LPUSH", "l", "a"); errs.CodeOf(err) != errs.Internal {
		t.Errorf("got %v, want an internal error", err)
	}
}

// BenchmarkQueue adds an element and pops the oldest, on rows in memory.
func BenchmarkQueue(b *testing.B) {
	for _, q := range []struct {
		add, pop string
		item     func(i int) []string
	}{{"rpush", "lpop", member}, {"zadd", "zpopmin", scoredMember}} {
		for _, n := range []int{10_000, 1_000_000} {
			b.Run(fmt.Sprint(q.add, "/", n), func(b *testing.B) {
				m, add, pop := newMemory(b), lookupWord(q.add), lookupWord(q.pop)
				if q.add == "zadd" {
					m.fillSorted("k", n)
				} else {
					m.fill(q.add, "k", n, q.item)
				}
				before := *m.rows
				for i := n; b.Loop(); i++ {
					args := [][]byte{[]byte(q.add), []byte("k")}
					for _, word := range q.item(i) {
						args = append(args, []byte(word))
					}
					m.Run(add, args)
					m.Run(pop, args[:2])
				}
				b.ReportMetric(float64(m.rows.writes-before.writes)/float64(b.N), "rows/op")
			})
		}
	}
}

func TestUnsortedSortReadsOnlyItsRange(t *testing.T) {
	m := newMemory(t)
	for i := range 20_000 {
		m.want(fmt.Sprint("RPUSH l ", i), fmt.Sprint(i+1))
	}
	for command, want := range map[string]string{
		"SORT l BY nosort LIMIT 5 2": "[5 6]", "SORT l BY nosort DESC LIMIT 5 2": "[19994 19993]", "SORT l BY nosort DESC LIMIT 19999 -1": "[0]",
	} {
		reads := map[uint32]int{}
		for _, m.Level = range []uint32{feature.Level9, feature.Level10} {
			before := m.rows.reads
			m.want(command, want)
			reads[m.Level] = m.rows.reads - before
		}
		if reads[feature.Level10] > 10 || reads[feature.Level9] < 50 {
			t.Errorf("%s: rows read at each level: %v", command, reads)
		}
	}
}
