package compat

import (
	"fmt"
	"strings"
	"testing"
)

// Connections share reply buffers, so a buffer must not be reused before its reply is written.
func TestLargeRepliesStayIntact(t *testing.T) {
	const clients, entries, rounds, pipeline = 4, 40, 20, 3
	_, addr := nodeServer(t)
	var conns []*client
	var want []string
	for i := range clients {
		c, value := dial(t, addr), strings.Repeat(fmt.Sprint(i), 1000)
		reply := fmt.Sprint("*", entries)
		for n := range entries {
			id := fmt.Sprint(10+n, "-0")
			c.want(fmt.Sprintf("XADD s%d %s f %s", i, id, value), "$4|"+id)
			reply += "|*2|$4|" + id + "|*2|$1|f|$1000|" + value
		}
		conns, want = append(conns, c), append(want, reply)
	}
	for range rounds {
		for i, c := range conns {
			c.raw(strings.Repeat(fmt.Sprintf("XRANGE s%d - +\r\n", i), pipeline))
		}
		for i, c := range conns {
			for range pipeline {
				if got := c.reply(); got != want[i] {
					t.Fatalf("client %d got %.200s", i, got)
				}
			}
		}
	}
}

func TestGrowReplyKeepsContents(t *testing.T) {
	for _, pooled := range []int{outFree, 2 * outFree, 3 * outFree, 16 * outFree} {
		recycleReply([]byte(strings.Repeat("x", pooled)))
		const n = 2 * outFree
		b := growReply([]byte("head"), n)
		if room := cap(b) - len(b); string(b) != "head" || room < n || room > 2*n {
			t.Errorf("after recycling %d bytes: %.20q with room for %d", pooled, b, room)
		}
	}
}
