package compat

import (
	"fmt"
	"strings"
	"testing"

	"tercet.dev/tercet/compat/internal/cluster/clusterstate"
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

// stringCommand draws a string command of engine/kv for the differential tests.
func (g *generator) stringCommand() step {
	key := g.pick("str", "str", "number", "number", "s3")
	number := g.pick("1", "7", "-3", "0", "007", "+1", "-0", " 1", "1.5", "", "9223372036854775807", "-9223372036854775808", "9223372036854775808")
	switch name := g.pick("INCR", "DECR", "STRLEN", "INCRBY", "DECRBY", "SETNX", "APPEND", "GETSET", "SETEX", "PSETEX", "MGET"); name {
	case "INCR", "DECR", "STRLEN":
		return step{g.mixed(name), key}
	case "SETEX", "PSETEX":
		return step{g.mixed(name), key, g.pick("100000000", "100000000", "0", "-1", "x", "9223372036854775807"), number}
	case "MGET":
		return step{name, key, g.key(), g.key()}
	default:
		return step{name, key, number}
	}
}

// TestTableCommands sends the commands of engine/kv through each node of a cluster: alone, in a pipeline and in a transaction.
func TestTableCommands(t *testing.T) {
	for _, n := range nodetest.Start(t, 3) {
		_, addr := start(t, Options{Backend: n, FlushAllowed: true})
		c := dial(t, addr)
		c.check([][2]string{
			{"FLUSHALL", "+OK"},
			{"XADD s 1-1 f v", "$3|1-1"},
			{"SETNX s 1", ":0"},
			{"INCR s", "-" + render.ErrWrongType},
			{"STRLEN s", "-" + render.ErrWrongType},
			{"setnx k 10", ":1"},
			{"SETNX k 20", ":0"},
			{"SetEx k 0 1", "-ERR invalid expire time in 'setex' command"},
			{"SETEX k 100000 40", "+OK"},
			{"INCRBY k 3", ":43"},
			{"DECR k", ":42"},
			{"PERSIST k", ":1"},
			{"MGET k s none", "*3|$2|42|$-1|$-1"},
			{"GETSET k 9223372036854775807", "$2|42"},
			{"INCR k", "-ERR increment or decrement would overflow"},
			{"DECRBY k 01", "-" + argv.ErrNotInteger},
			{"STRLEN k", ":19"},
			{"APPEND k xy", ":21"},
			{"INCR", "-ERR wrong number of arguments for 'incr' command"},
			{"MULTI", "+OK"},
			{"INCR n", "+QUEUED"},
			{"MGET n", "+QUEUED"},
			{"INCR s", "+QUEUED"},
			{"DECRBY n 5", "+QUEUED"},
			{"EXEC", "*4|:1|*1|$1|1|-" + render.ErrWrongType + "|:-4"},
			{"WATCH n", "+OK"},
			{"INCR n", ":-3"},
			{"MULTI", "+OK"},
			{"EXEC", "*-1"},
		})
		c.raw(strings.Repeat("INCR p\r\nMGET p\r\n", 100))
		for i := 1; i <= 100; i++ {
			if got, want := c.reply()+c.reply(), fmt.Sprintf(":%d*1|$%d|%d", i, len(fmt.Sprint(i)), i); got != want {
				t.Fatalf("in a pipeline: %s, want %s", got, want)
			}
		}
	}
}

func TestTableCommandLimitsAndRules(t *testing.T) {
	_, addr := nodeServer(t)
	c, cache := dial(t, addr), dial(t, addr)
	large := strings.Repeat("x", 2<<20)
	c.want("SETRANGE k 67108864 x", "-ERR string exceeds maximum allowed size (64 MiB)")
	c.wantLarge("a large value", c.do("SETNX", "k", large), ":1")
	c.want("SADD set "+large, ":1")
	c.want("SRANDMEMBER set -200", "-ERR the reply would be larger than 320 MiB: read less at a time")
	cache.do("HELLO", "3")
	cache.want("CLIENT TRACKING ON", "+OK")
	cache.want("MGET n", "*1|_")
	c.want("INCR n", ":1")
	c.wantLarge("tracking", cache.reply(), ">2|$10|invalidate|*1|$1|n")
	c.want("ACL SETUSER reader on nopass ~n +@read", "+OK")
	c.want("AUTH reader x", "+OK")
	c.want("STRLEN n", ":1")
	c.want("MGET n k", "-NOPERM No permissions to access a key")
	c.want("INCR n", "-NOPERM User reader has no permissions to run the 'incr' command")
}

// lagging is a node that has yet to apply the entry that raised an old feature level.
type lagging struct{ Backend }

func (l lagging) Status() raft.Status {
	st := l.Backend.Status()
	st.Level = feature.Oldest - 1
	return st
}

func TestCommandsNeedNoLevelUpToTheOldest(t *testing.T) {
	backend := lagging{nodetest.Start(t, 1)[0]}
	_, addr := start(t, Options{Backend: backend})
	dial(t, addr).check([][2]string{{"INCR k", ":1"}, {"DELEX k", ":1"}})
	cluster := clusterstate.New(backend)
	if text := cluster.NeedLevel("x", feature.Oldest); text != "" {
		t.Error(text)
	}
	if text := cluster.NeedLevel("x", feature.Oldest+1); !strings.Contains(text, "run tercet cluster finalize") {
		t.Errorf("a command of a later level: %q", text)
	}
	if text := clusterstate.New(backend.Backend).NeedLevel("x", feature.Max); text != "" {
		t.Error(text)
	}
}

// TestTableCommandsPassThrough: with an upstream, each of them goes there unless its keys are Tercet's.
func TestTableCommandsPassThrough(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	_, addr := start(t, Options{Backend: nodetest.Start(t, 1)[0], Upstream: Target(r.Addr()), UpstreamKeep: []string{"order*"}})
	shared, own := dial(t, addr), dial(t, addr)
	own.want("SELECT 0", "+OK")
	for _, cmd := range kv.Commands() {
		if len(command.Lookup(cmd.Name).Subcommands) > 0 || cmd.Since >= "9" { // the upstream is Redis 7.0
			continue
		}
		args := []string{cmd.Name}
		for len(args) < max(cmd.Arity, -cmd.Arity) {
			args = append(args, "0.001") // a key, a short timeout, or an argument that the upstream objects to
		}
		if cmd.NumKeys != 0 {
			args[cmd.NumKeys] = "1"
		}
		for _, c := range []*client{shared, own} {
			r.Do("CONFIG", "RESETSTAT")
			if got := c.do(args...); !strings.Contains(r.Do("INFO", "commandstats"), "cmdstat_"+cmd.Name+":calls=1,") {
				t.Errorf("%q was not passed through: %s", args, got)
			}
			r.Do("DEL", "0.001")
		}
	}
	shared.want("INCR orders:count", ":1")
	shared.want("MGET orders:count", "*1|$1|1")
	shared.want("ZADD orders:due 1 m", ":1")
	shared.want("BZMPOP 0 1 orders:due MIN", "*2|$10|orders:due|*1|*2|$1|m|$1|1")
	if got := shared.do("MGET", "orders:count", "k"); !strings.HasPrefix(got, "-ERR") || r.Do("DBSIZE") != "0" {
		t.Errorf("MGET of both sides: %s; the upstream has %s keys", got, r.Do("DBSIZE"))
	}
}

func TestEmptyPatternMatchesOnlyTheEmptyKey(t *testing.T) {
	_, addr := start(t, Options{Backend: nodetest.Start(t, 1)[0]})
	c := dial(t, addr)
	c.do("SET", "k", "v")
	c.do("SET", "", "v")
	c.wantLarge("SCAN", c.do("SCAN", "0", "MATCH", ""), "*2|$1|0|*1|$0|")
}
