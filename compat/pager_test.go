package compat

import (
	"strings"
	"testing"

	"tercet.dev/tercet/compat/internal/streamcmd"
	"tercet.dev/tercet/internal/testenv"
)

func TestLongPendingListsAndTrimsAreComplete(t *testing.T) {
	testenv.Integration(t)
	testenv.Bulk(t)
	_, addr := nodeServer(t)
	c := dial(t, addr)
	c.want("XGROUP CREATE s g 0 MKSTREAM", "+OK")
	c.wantScript(`for i=1,90000 do redis.call('xadd','s',i..'-1','f','v') end
		for i=1,7 do redis.call('xreadgroup','group','g','c','count',10000,'streams','s','>') end`, "$-1")
	c.want("XGROUP SETID s g $", "+OK")
	c.check([][2]string{
		{"MULTI", "+OK"}, {"XPENDING s g - + 100000", "+QUEUED"}, {"EXEC", "*1|-" + streamcmd.ErrRangeTooLarge},
		{"XTRIM s MAXLEN 0 ACKED", ":20000"},
		{"XDEL s 1-1", ":1"}, {"XDELEX s ACKED IDS 2 1-1 80000-1", "*2|:2|:-1"},
	})
	for end, want := range map[string]string{"+": "*70000\r\n", "65536": "*65536\r\n"} {
		c := dial(t, addr)
		c.send("XPENDING", "s", "g", "-", end, "100000")
		if got, _ := c.r.ReadString('\n'); got != want {
			t.Errorf("XPENDING up to %s: %q, want %q", end, got, want)
		}
	}
}

func TestLargeDeliveriesAreCompleteOrAnError(t *testing.T) {
	testenv.Bulk(t)
	_, addr := nodeServer(t)
	c := dial(t, addr)
	c.wantScript(`for _,s in ipairs{'s','t'} do
		for i=1,6 do redis.call('xadd',s,i..'-1','f',string.rep('v',2^20)) end
		for g=1,4 do redis.call('xgroup','create',s,g,0) end end`, "$-1")
	const claim, history = "XCLAIM s 1 d 0 1-1 2-1 3-1 4-1 5-1", "XREADGROUP GROUP 1 d STREAMS s 0"
	for _, step := range [][2]string{
		{"XREADGROUP GROUP 1 c COUNT 5 STREAMS s t > >", "1234512345"},
		{"XREADGROUP GROUP 2 c BLOCK 1 NOACK STREAMS s >", "123456"},
		{"XREADGROUP GROUP 3 c CLAIM 0 MAXCOUNT 8 STREAMS s t > >", "12345612"},
		{claim, "12345"}, {history, "12345"},
	} {
		got := ""
		for line := range strings.SplitSeq(c.do(strings.Fields(step[0])...), "|") {
			if ms, ok := strings.CutSuffix(line, "-1"); ok {
				got += ms
			}
		}
		if got != step[1] {
			t.Errorf("%s: entries %s, want %s", step[0], got, step[1])
		}
	}
	c.wantScript(`return #redis.call('xreadgroup','group','4','c','streams','s','>')[1][2]`, ":6")
	c.check([][2]string{{"XPENDING s 4", "*4|:6|…"}})
	for _, line := range []string{claim, history} {
		c.check([][2]string{{"MULTI", "+OK"}, {line, "+QUEUED"}, {"EXEC", "*1|-ERR the reply would be too large…"}})
	}
}
