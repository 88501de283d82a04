package compat

import (
	"strings"
	"testing"
)

// Expired fields are reclaimed without further commands, whether a log entry or a script's rows have set the expiry.
func TestExpiredFieldsAreReclaimed(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	for _, command := range [][]string{
		strings.Fields("HSETEX h PX 20 FIELDS 1 f v"),
		{"EVAL", "return redis.call('HSETEX', KEYS[1], 'PX', 20, 'FIELDS', 1, 'f', 'v')", "1", "h"},
	} {
		c.wantLarge(command[0], c.do(command...), ":1")
		waitFor(t, "the hash to be deleted", func() bool { return c.do("DBSIZE") == ":0" })
	}
}

func TestScriptSortsSetByConstant(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	c.want("SADD s c a b", ":3")
	c.wantLarge("SORT", c.do("EVAL", "return redis.call('SORT', KEYS[1], 'BY', 'nosort')", "1", "s"), "*3|$1|a|$1|b|$1|c")
}

// The string lacks its first chunks, and has two short ones.
func TestPipelinedReadsOfAStringWithGaps(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	c.want("SETRANGE s 40000 a", ":40001")
	c.want("SETRANGE s 200000 b", ":200001")
	value := "$200001|" + strings.Repeat("\x00", 40000) + "a" + strings.Repeat("\x00", 159999) + "b"
	got := c.together("STRLEN s", "GET s", "PING", "MGET s s", "GET s")
	for i, want := range []string{":200001", value, "+PONG", "*2|" + value + "|" + value, value} {
		c.wantLarge("a reply", got[i], want)
	}
}
