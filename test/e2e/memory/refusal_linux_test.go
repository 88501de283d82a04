//go:build integration && !portable

package memory

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// fillList pushes a thousand elements of 1,000 bytes for each megabyte.
func (v valkey) fillList(key string, megabytes int) {
	push := append([]string{"RPUSH", key}, slices.Repeat([]string{strings.Repeat("v", 1000)}, 500)...)
	v.fill(2*megabytes, func(int) []string { return push })
}

func TestCommandsThatCannotFit(t *testing.T) {
	l := start(t, 512)
	v, value := l.dial(l.cluster.Leader()), strings.Repeat("v", 60*mib)
	v.fillList("large", 200)
	v.fillList("medium", 50)
	v.want("+OK", "SET", "string", value)
	v.fill(2500, func(int) []string { return []string{"XADD", "stream", "*", "f", value[:100_000]} })
	v.want(":1", "SADD", "set", "m")
	for _, args := range [][]string{
		{"COPY", "large", "new"},
		{"LRANGE", "large", "0", "-1"},
		{"LPOP", "large", "200000"},
		{"EVAL", "return redis.call('LPOP', KEYS[1], 200000)", "1", "large"},
		{"SORT", "large", "BY", "nosort", "STORE", "new"},
		{"MGET", "string", "string", "string", "string"},
		{"SRANDMEMBER", "set", "-5000000"},
		{"XRANGE", "stream", "-", "+"},
		{"RPUSH", "new", value, value, value, value},
		{"EVAL", "redis.call('SET', KEYS[1], 1) redis.pcall('COPY', 'large', 'other')", "1", "new"},
		{"EVAL", "local v = ('v'):rep(1e6) for i = 1, 400 do redis.call('RPUSH', KEYS[1], v) end", "1", "new"},
		{"EVAL", "local v = ('v'):rep(1e5) for i = 1, 3000 do redis.call('XADD', KEYS[1], '*', 'f', v) end", "1", "new"},
		{"EVAL", "local t = {} for i = 1, 500 do t[i] = ('v'):rep(1e6 + i) end", "0"},
		{"EVAL", "return ('v'):rep(25e7)", "1", "new"},
	} {
		v.want("-OOM", args...)
	}
	v.want("+OK", "MULTI")
	v.want("+QUEUED", "SET", "new", "1")
	v.want("+QUEUED", "COPY", "large", "other")
	v.want("-", "EXEC")
	v.want(":0", "EXISTS", "new", "other")

	v.want(":1", "COPY", "medium", "first")
	v.want(":1", "COPY", "medium", "second")
	v.want("*50000", "LRANGE", "second", "0", "-1")
	v.want("$vvv", "GET", "string")
	v.want("$", "LPOS", "large", "absent")
	v.want("*1", "XREAD", "STREAMS", "stream", "0")
	v.want("+OK", "XGROUP", "CREATE", "stream", "g", "0")
	v.want("*1", "XREADGROUP", "GROUP", "g", "c", "STREAMS", "stream", ">")
	l.restart()
	v = l.dial(l.cluster.Leader())
	v.want(":200000", "LLEN", "large")
	v.want("+OK", "LTRIM", "large", "0", "99999")
	v.want(":2", "DEL", "large", "stream")
}

func TestWriteMustFitTheSmallestVoter(t *testing.T) {
	l, small := startSmallFollower(t, harness.Options{})
	v := l.dial(l.cluster.Nodes[0])
	v.want(":", "EVAL", "return redis.call('SETRANGE', KEYS[1], 0, ('v'):rep(6e7))", "1", "string")
	v.want("-OOM", "EVAL", "for i = 1, 4 do redis.call('COPY', KEYS[1], i) end", "1", "string")
	v.want(":1", "COPY", "string", "1")
	v.want("*4", "MGET", "string", "string", "1", "1")
	l.dial(small).want("-OOM", "MGET", "string", "string", "1", "1")
	l.cluster.EqualHashes()
	l.logPeaks("at the end")
}

// Topics, groups and consumers stay in memory. Long names fill it soonest.
func TestStateThatIsNotPaged(t *testing.T) {
	name := func(i int) string { return strconv.Itoa(i) + strings.Repeat("n", 16_000) }
	for kind, create := range map[string]func(i int) []string{
		"topics": func(i int) []string { return []string{"XADD", name(i), "*", "f", "v"} },
		"groups": func(i int) []string {
			return []string{"XGROUP", "CREATE", fmt.Sprint(i % 100), name(i), "0", "MKSTREAM"}
		},
		"consumers": func(i int) []string { return []string{"XGROUP", "CREATECONSUMER", "s", "g", name(i) + name(i)} },
	} {
		t.Run(kind, func(t *testing.T) {
			l := start(t, 512)
			v := l.dial(l.cluster.Leader())
			v.want("+OK", "XGROUP", "CREATE", "s", "g", "0", "MKSTREAM")
			v.want("$1-1", "XADD", "s", "1-1", "f", "v")
			v.want(":1", "XGROUP", "CREATECONSUMER", "s", "g", "worker")
			refusal := v.pipeline(50_000, create)
			t.Log(refusal)
			if !strings.HasPrefix(refusal, "OOM") {
				t.Fatal("no OOM")
			}
			v.want("*1", "XREADGROUP", "GROUP", "g", "worker", "STREAMS", "s", ">")
			v.want(":1", "XACK", "s", "g", "1-1")
			l.restart()
			v = l.dial(l.cluster.Leader())
			v.fill(10_000, func(i int) []string { return []string{"DEL", "s", strconv.Itoa(i), name(i)} })
			harness.Until(t, 10*time.Second, "a new topic is accepted", func() error {
				if r, err := v.conn.Do("XADD", "new", "*", "f", "v"); err != nil || r.Kind == '-' {
					return errors.Join(err, errors.New(r.Text))
				}
				return nil
			})
		})
	}
}

func TestManyLargeCommandsAtOnce(t *testing.T) {
	l := start(t, 512)
	v, value := l.dial(l.cluster.Leader()), strings.Repeat("v", 60*mib)
	v.fillList("list", 70)
	commands := [][]string{{"LRANGE", "list", "0", "-1"}, {"COPY", "list", "copy", "REPLACE"}, {"SET", "string", value},
		{"EVAL", "return #('v'):rep(ARGV[1])", "0", "200000000"}}
	var served atomic.Int64
	l.each(16, func(i int) error {
		r, err := l.dial(l.cluster.Nodes[0]).conn.Do(commands[i%len(commands)]...)
		if r.Kind != '-' {
			served.Add(1)
		} else if !strings.HasPrefix(r.Text, "OOM") {
			return errors.New(r.Text)
		}
		return err
	})
	l.logPeaks(fmt.Sprint(served.Load(), " served"))
	if served.Load() == 0 {
		t.Error("all were refused")
	}
}
