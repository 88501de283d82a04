package compat

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/raft/nodetest"
)

func TestDatabases(t *testing.T) {
	s, addr := nodeServer(t)
	c, other := dial(t, addr), dial(t, addr)
	c.check([][2]string{
		{"SELECT 16", "-" + argv.ErrDBRange},
		{"SELECT -1", "-" + argv.ErrDBRange},
		{"SET k zero", "+OK"},
		{"SELECT 15", "+OK"},
		{"GET k", "$-1"},
		{"RANDOMKEY", "$-1"},
		{"XADD k 1-1 f v", "$3|1-1"},
		{"RANDOMKEY", "$1|k"},
		{"XREAD STREAMS k 0", "*1|*2|$1|k|*1|*2|$3|1-1|*2|$1|f|$1|v"},
		{"XPENDING k g", "-NOGROUP No such key 'k' or consumer group 'g'"},
		{"XGROUP CREATE k g $", "+OK"},
		{"TERCET SETGROUP k g PENDING 5", "+OK"},
		{"HSET h f v", ":1"},
		{"EXPIRE h 1000", ":1"},
		{"TYPE h", "+hash"},
		{"DBSIZE", ":2"},
		{"KEYS h*", "*1|$1|h"},
		{"SCAN 0 COUNT 100 TYPE hash", "*2|$1|0|*1|$1|h"},
		{"SCAN 0 COUNT 100 MATCH k", "*2|$1|0|*1|$1|k"},
		{"COPY h h DB 1", ":1"},
		{"COPY h h DB 15", "-ERR source and destination objects are the same"},
		{"COPY h h DB 16", "-" + argv.ErrDBRange},
		{"OBJECT ENCODING h", "$8|listpack"},
		{"SET s a", "+OK"},
		{"SET s b IFEQ a", "+OK"},
		{"SET s c IFEQ a", "$-1"},
		{"GETDEL s", "$1|b"},
		{"MOVE h 2", ":1"},
	})
	if info := c.do("INFO", "keyspace"); !strings.Contains(info, "db0:keys=1,expires=0,") || !strings.Contains(info, "db2:keys=1,expires=1,") ||
		!strings.Contains(info, "db15:keys=1,expires=0,") || strings.Contains(info, "db3:") {
		t.Errorf("INFO keyspace: %s", info)
	}
	if line := c.do("CLIENT", "INFO"); !strings.Contains(line, " db=15 ") {
		t.Errorf("CLIENT INFO: %s", line)
	}
	c.blockOn(s, 1, "XREADGROUP GROUP g c BLOCK 0 STREAMS k >")
	other.check([][2]string{{"SELECT 15", "+OK"}, {"XADD k 2-1 f v", "$3|2-1"}})
	c.wantReply("XREADGROUP", "*1|*2|$1|k|*1|*2|$3|2-1|*2|$1|f|$1|v")
	c.check([][2]string{
		// A watch stays with its database, and an aborted transaction selects nothing.
		{"WATCH k", "+OK"},
		{"SELECT 1", "+OK"},
		{"SET k one", "+OK"},
		{"MULTI", "+OK"},
		{"GET k", "+QUEUED"},
		{"SELECT 0", "+QUEUED"},
		{"MGET k", "+QUEUED"},
		{"SELECT 99", "+QUEUED"},
		{"EXEC", "*4|$3|one|+OK|*1|$4|zero|-" + argv.ErrDBRange},
		{"WATCH k", "+OK"},
		{"APPEND k !", ":5"},
		{"MULTI", "+OK"},
		{"SELECT 1", "+QUEUED"},
		{"EXEC", "*-1"},
		{"GET k", "$5|zero!"},
		{"SELECT 1", "+OK"},
		{"FLUSHDB", "+OK"},
		{"DBSIZE", ":0"},
		{"RESET", "+RESET"},
		{"GET k", "$5|zero!"},
		{"FLUSHALL", "+OK"},
	})
	other.want("DBSIZE", ":0")
}

// A client cannot reach another database, or get around its key patterns, by sending a qualified name.
func TestQualifiedNamesAreOrdinaryKeys(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	name := kv.Qualify(1, "k")
	c.do("XADD", name, "1-1", "f", "v")
	c.wantLarge("KEYS", c.do("KEYS", "*"), fmt.Sprintf("*1|$%d|%s", len(name), name))
	c.check([][2]string{{"SELECT 1", "+OK"}, {"EXISTS k", ":0"}})
}

func TestReplyTypes(t *testing.T) {
	_, addr := nodeServer(t)
	v2, v3 := dial(t, addr), dial(t, addr)
	v3.do("HELLO", "3")
	v2.check([][2]string{{"HSET h f v", ":1"}, {"SADD s m", ":1"}, {"ZADD z 1.5 a 7365287936000001 b", ":2"}})
	for _, x := range [][3]string{
		{"HGETALL h", "*2|$1|f|$1|v", "%1|$1|f|$1|v"},
		{"SMEMBERS s", "*1|$1|m", "~1|$1|m"},
		{"ZSCORE z b", "$16|7365287936000001", ",7365287936000001"},
		{"ZRANGE z 0 0 WITHSCORES", "*2|$1|a|$3|1.5", "*1|*2|$1|a|,1.5"},
		{"LPOP none", "$-1", "_"},
		{"LPOP none 1", "*-1", "_"},
	} {
		v2.want(x[0], x[1])
		v3.want(x[0], x[2])
	}
}

func TestMovableKeysAndTracking(t *testing.T) {
	_, addr := nodeServer(t)
	c, cache := dial(t, addr), dial(t, addr)
	cache.do("HELLO", "3")
	cache.check([][2]string{{"SELECT 3", "+OK"}, {"CLIENT TRACKING ON", "+OK"}, {"ZUNION 2 a b", "*0"}})
	c.check([][2]string{{"SELECT 3", "+OK"}, {"ZADD b 1 m", ":1"}})
	cache.wantReply("a write", ">2|$10|invalidate|*1|$1|b")
	c.want("FLUSHDB", "+OK")
	cache.wantReply("a flush", ">2|$10|invalidate|_")
	const denied = "-NOPERM No permissions to access a key"
	c.check([][2]string{
		{"COMMAND GETKEYS ZUNIONSTORE d 2 a b WEIGHTS 1 2", "*3|$1|d|$1|a|$1|b"},
		{"COMMAND GETKEYS BLMPOP 0 2 a b LEFT", "*2|$1|a|$1|b"},
		{"ACL SETUSER u on nopass ~q:* %R~shared +@all -@blocking", "+OK"},
		{"AUTH u x", "+OK"},
		{"ZUNIONSTORE q:d 2 q:a shared", ":0"},
		{"ZUNIONSTORE shared 1 q:a", denied},
		{"ZUNIONSTORE q:d 2 q:a other", denied},
		{"LMPOP 2 q:a shared LEFT", denied},
		{"LMPOP 99999999999 q:a LEFT", "-" + argv.ErrSyntax},
		{"SORT q:a STORE other", denied},
		{"SORT q:a BY other:*", denied},
		{"BLPOP q:a 0", "-NOPERM User u has no permissions to run the 'blpop' command"},
	})
}

// A read in a pipeline sees the writes before it and none after it, whether or not its reply fits a log entry's result.
func TestPipelineOrderOfDataCommands(t *testing.T) {
	for _, n := range nodetest.Start(t, 3)[:2] {
		_, addr := start(t, Options{Backend: n})
		c := dial(t, addr)
		c.raw(strings.Repeat("RPUSH q a\r\nLLEN q\r\nLRANGE q 0 -1\r\nRPUSH q b\r\nBRPOP q 0\r\nLINDEX q 0\r\nDEL q\r\n", 10))
		for range 10 {
			for _, want := range []string{":1", ":1", "*1|$1|a", ":2", "*2|$1|q|$1|b", "$1|a", ":1"} {
				c.wantReply("in a pipeline", want)
			}
		}
		if testing.Short() {
			continue
		}
		element := strings.Repeat("x", 2<<20)
		c.send("RPUSH", "large", element)
		c.send("RPUSH", "large", element, element, element, element)
		c.raw("LRANGE large 0 -1\r\nLPOP large 5\r\nDEL large\r\n")
		c.wantReply("RPUSH", ":1")
		c.wantReply("a bulk RPUSH", ":5")
		c.wantLarge("LRANGE", c.reply(), "*5"+strings.Repeat("|$2097152|"+element, 5))
		c.wantLarge("LPOP", c.reply(), "*5"+strings.Repeat("|$2097152|"+element, 5))
		c.wantReply("DEL", ":0")
	}
}

func TestBulkWrites(t *testing.T) {
	if testing.Short() {
		t.Skip("writes many megabytes")
	}
	nodes := nodetest.Start(t, 1)
	_, addr := start(t, Options{Backend: nodes[0]})
	c := dial(t, addr)
	job := strings.Repeat("x", 10<<10)
	const jobs = 500
	enqueue := func() string {
		c.want("MULTI", "+OK")
		for i := range jobs {
			c.send("HSET", fmt.Sprint("job:", i), "data", job)
			c.send("RPUSH", "queue", fmt.Sprint(i))
		}
		c.send("LLEN", "queue")
		for range 2*jobs + 1 {
			c.wantReply("in MULTI", "+QUEUED")
		}
		return c.do("EXEC")
	}
	c.check([][2]string{{"WATCH w", "+OK"}, {"SET w 1", "+OK"}})
	c.wantLarge("a watched key has changed", enqueue(), "*-1")
	if got := enqueue(); !strings.HasPrefix(got, "*1001|:1|:1|") || !strings.HasSuffix(got, "|:500|:500") {
		t.Errorf("EXEC: %.100s", got)
	}
	c.wantLarge("the last job", c.do("HGET", "job:499", "data"), bulk(job))
	largest := strings.Repeat("x", kv.StringBytesMax)
	c.wantLarge("a large element", c.do("RPUSH", "k", largest), ":1")
	c.wantLarge("its pop", c.do("BRPOP", "k", "0"), "*2|$1|k|"+bulk(largest))
	c.wantLarge("several of them", c.do(append([]string{"RPUSH", "k"}, slices.Repeat([]string{largest}, 3)...)...), ":3")
	waitFor(t, "uploads to end", func() bool { return openUploads(nodes) == 0 })
}
