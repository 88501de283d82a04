package compat

import (
	"math"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// figure returns the number that follows a pattern in a reply.
func figure(t *testing.T, reply, pattern string) float64 {
	t.Helper()
	m := regexp.MustCompile(pattern + `([\d.]+)`).FindStringSubmatch(reply)
	if m == nil {
		t.Fatalf("no %s in %.300s", pattern, reply)
	}
	n, _ := strconv.ParseFloat(m[1], 64)
	return n
}

func TestMemoryUsageOfAStream(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	expect := func(bytes float64) {
		t.Helper()
		c.want("MULTI", "+OK")
		c.want("INCR n", "+QUEUED")
		c.want("MEMORY USAGE s", "+QUEUED")
		for _, reply := range []string{c.do("EXEC"), c.do("MEMORY", "USAGE", "s"), c.do("EVAL", "return redis.call('MEMORY', 'USAGE', KEYS[1])", "1", "s")} {
			if got := figure(t, reply, ".*:"); got < bytes || got > 1.1*bytes+1000 {
				t.Errorf("%s for entries of %.0f bytes", reply, bytes)
			}
		}
	}
	for range 100 {
		c.do("XADD", "s", "*", "f", strings.Repeat("v", 1000))
	}
	expect(100_000)
	c.do("XADD", "s", "MAXLEN", "2", "*", "f", strings.Repeat("v", 5_000_000))
	expect(5_001_000)
	c.want("XTRIM s MAXLEN 0", ":2")
	expect(0)
}

func TestMemoryFigures(t *testing.T) {
	_, addr := nodeServer(t)
	c, other, value := dial(t, addr), dial(t, addr), strings.Repeat("v", 200_000)
	c.do("SCRIPT", "LOAD", "return '"+value+"'")
	info := c.do("INFO", "memory")
	ratio := figure(t, info, "used_memory_rss:") / figure(t, info, "used_memory:")
	if figure(t, info, "used_memory_lua:") < 200_000 || math.Abs(figure(t, info, "mem_fragmentation_ratio:")-ratio) > 0.01 {
		t.Error(info)
	}
	other.want("MULTI", "+OK")
	other.do("SET", "k", value)
	if list := c.do("CLIENT", "LIST"); figure(t, list, "flags=x.*multi-mem=") < 200_000 || figure(t, list, "flags=x.*tot-mem=") < 200_000 ||
		figure(t, list, "qbuf-free=") == 0 {
		t.Error(list)
	}
}
