package compat

import (
	"strings"
	"testing"
)

// Reads, claims and scripts share a group's delivery rate.
func TestDeliveryRate(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	for _, id := range []string{"1-1", "2-1", "3-1", "4-1", "5-1"} {
		c.want("XADD k "+id+" f v", "$3|"+id)
	}
	c.want("XGROUP CREATE k g 0", "+OK")
	c.want("TERCET SETGROUP k g RATE 1/h BURST 3", "+OK")
	if got := c.do("TERCET", "GETGROUP", "k", "g"); !strings.HasSuffix(got, "|$6|parked|:0|$4|rate|$3|1/h|$5|burst|:3") {
		t.Errorf("TERCET GETGROUP: %s", got)
	}
	returns := func(entries int, args ...string) {
		t.Helper()
		if got := c.do(args...); strings.HasPrefix(got, "-") || strings.Count(got, "|$1|f|") != entries {
			t.Errorf("%q: %s, want %d entries", args, got, entries)
		}
	}
	words := strings.Fields
	returns(1, words("XREADGROUP GROUP g a COUNT 1 STREAMS k >")...)
	returns(1, words("XCLAIM k g a 0 1-1")...)
	returns(1, "EVAL", "return redis.call('XREADGROUP', 'GROUP', 'g', 'a', 'STREAMS', KEYS[1], '>')", "1", "k")
	for _, limited := range []string{"XREADGROUP GROUP g a STREAMS k >", "XREADGROUP GROUP g a NOACK STREAMS k >", "XAUTOCLAIM k g b 0 0", "XCLAIM k g b 0 1-1 5-1 FORCE"} {
		returns(0, words(limited)...)
	}
	returns(2, words("XREADGROUP GROUP g a STREAMS k 0")...)
	c.want("XCLAIM k g b 0 1-1 JUSTID", "*1|$3|1-1")

	c.want("TERCET SETGROUP k g RATE 20/s BURST 0", "+OK")
	for range 2 {
		returns(1, words("XREADGROUP GROUP g a BLOCK 0 STREAMS k >")...)
	}
}
