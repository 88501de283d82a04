package compat

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
)

func TestLargeReadPrecedesTheWritesBehindIt(t *testing.T) {
	_, _, addrs := threeServers(t, Limits{})
	c := dial(t, addrs[1])
	c.wantScript(`for i=1,60 do redis.call('xadd','s',i..'-1','f',string.rep('v',1e5)) end`, "$-1")
	for i, row := range []struct {
		read        string
		first, last int
	}{
		{"XRANGE s - +", 1, 60}, {"XREVRANGE s + -", 61, 1}, {"XREAD STREAMS none s 0 2-1", 3, 62},
		{"XRANGE s 2 + COUNT 50", 2, 51}, {"XREVRANGE s 59 - COUNT 50", 59, 10}, {"XREAD BLOCK 0 STREAMS s 0", 1, 65},
	} {
		got := entryTimes(c.together("INCR n", row.read, fmt.Sprintf("XADD s %d-1 f v", 61+i))[1])
		if n := max(row.last-row.first, row.first-row.last) + 1; len(got) != n || got[0] != strconv.Itoa(row.first) || got[n-1] != strconv.Itoa(row.last) {
			t.Errorf("%s: entries %s", row.read, got)
		}
	}
	if got := c.together("INCR n", "XRANGE s - +", "XADD s * late v")[1]; strings.Contains(got, "late") {
		t.Error("XRANGE shows the XADD behind it")
	}
}

func TestDeliveryPrecedesTheRemovalBehindIt(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	for _, read := range []string{"XREADGROUP GROUP g c COUNT 1 STREAMS s >", "XCLAIM s g d 0 1-1", "XAUTOCLAIM s g d 0 0", "XREADGROUP GROUP g c COUNT 1 STREAMS s 0"} {
		for range 10 {
			c.together("XADD s 1-1 f value", "XADD s 2-1 f value", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c COUNT 1 STREAMS s >")
			if got := c.together("INCR n", read, "DEL s")[1]; !strings.Contains(got, "value") {
				t.Fatalf("%s before DEL: %s", read, got)
			}
		}
	}
}

func TestErrorsKeepTheirPlaceAmongReads(t *testing.T) {
	_, addr := nodeServer(t)
	var kinds []byte
	for _, reply := range dial(t, addr).together("GET k", "NOSUCH", "GET k", "XRANGE s x y", "GET k", "GET", "GET k", "PING", "GET k", "XLEN s") {
		kinds = append(kinds, reply[0])
	}
	if string(kinds) != "$-$-$-$+$:" {
		t.Errorf("the replies begin with %s", kinds)
	}
}
