package compat

import (
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/compat/internal/commands/streamcmd"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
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

func TestLargeDeliveriesAreComplete(t *testing.T) {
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
		got := strings.Join(entryTimes(c.do(strings.Fields(step[0])...)), "")
		if got != step[1] {
			t.Errorf("%s: entries %s, want %s", step[0], got, step[1])
		}
	}
	c.wantScript(`return #redis.call('xreadgroup','group','4','c','streams','s','>')[1][2]`, ":6")
	c.check([][2]string{{"XPENDING s 4", "*4|:6|…"}})
}

// Each case is one pipeline on a new connection, with a stream of eleven entries of 1 MiB.
var largeDeliveries = map[string][2]string{
	"one consumer":  {"READ c COUNT 5 STREAMS s >;READ c COUNT 5 STREAMS s >;PING", "1 2 3 4 5;6 7 8 9 10;"},
	"two consumers": {"READ c COUNT 5 STREAMS s >;READ d COUNT 9 STREAMS s >;XADD s 12-1 f v", "1 2 3 4 5;6 7 8 9 10 11;12"},
	"after a small delivery": {
		"READ c COUNT 2 STREAMS s >;READ c COUNT 5 STREAMS s >;READ c COUNT 2 STREAMS s >;DEL s", "1 2;3 4 5 6 7;8 9;",
	},
	"before a trim": {"READ c COUNT 2 STREAMS s >;READ c COUNT 5 STREAMS s >;XADD s MAXLEN 1 12-1 f v", "1 2;3 4 5 6 7;12"},
	"before QUIT":   {"READ c COUNT 5 STREAMS s >;QUIT", "1 2 3 4 5;"},
	"transaction":   {"MULTI;READ c COUNT 5 STREAMS s >;XCLAIM s g d 0 1-1 2-1 3-1 4-1;DEL s;EXEC", ";;;;1 2 3 4 5 1 2 3 4"},
}

func checkLargeDeliveries(t *testing.T, addr string) {
	for name, row := range largeDeliveries {
		c := dial(t, addr)
		c.wantScript(`redis.call('del','s') for i=1,11 do redis.call('xadd','s',i..'-1','f',string.rep('v',2^20)) end
			redis.call('xgroup','create','s','g',0)`, "$-1")
		c.raw(strings.NewReplacer("READ", "XREADGROUP GROUP g", ";", "\r\n").Replace(row[0] + ";"))
		var got []string
		for range strings.SplitSeq(row[0], ";") {
			got = append(got, strings.Join(entryTimes(c.reply()), " "))
		}
		if got := strings.Join(got, ";"); got != row[1] {
			t.Errorf("%s: entries %q, want %q", name, got, row[1])
		}
	}
}

// entryTimes returns the first part of each ID in a reply that ends in -1.
func entryTimes(reply string) (times []string) {
	for line := range strings.SplitSeq(reply, "|") {
		if ms, ok := strings.CutSuffix(line, "-1"); ok {
			times = append(times, ms)
		}
	}
	return times
}

func TestPipelinesAndTransactionsDeliverAsMuchAsValkey(t *testing.T) {
	testenv.Integration(t)
	testenv.Bulk(t)
	_, addr := nodeServer(t)
	checkLargeDeliveries(t, addr)
	t.Run("valkey", func(t *testing.T) { checkLargeDeliveries(t, redistest.StartProgram(t, "valkey-server").Addr()) })
}

func TestNoAckLeavesNothingPendingInATransaction(t *testing.T) {
	_, addr := nodeServer(t)
	dial(t, addr).check([][2]string{
		{"XGROUP CREATE s g 0 MKSTREAM", "+OK"}, {"TERCET SETSTREAM s DROPACKNOWLEDGED YES", "+OK"}, {"XADD s 1-1 f v", "$3|1-1"},
		{"MULTI", "+OK"}, {"XREADGROUP GROUP g c NOACK STREAMS s >", "+QUEUED"}, {"XACK s g 1-1", "+QUEUED"},
		{"EXEC", "*2|*1|*2|$1|s|*1|*2|$3|1-1|*2|$1|f|$1|v|:0"}, {"XLEN s", ":0"},
		// A script cannot delay an entry, but a transaction with a delivery can.
		{"MULTI", "+OK"}, {"XREADGROUP GROUP g c STREAMS s >", "+QUEUED"}, {"XADD s DELAY 60 * f v", "+QUEUED"}, {"EXEC", "*2|*-1|$…"},
	})
}

func TestNoAckLeavesNothingPendingInAPipeline(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	c.check([][2]string{{"XGROUP CREATE s g 0 MKSTREAM", "+OK"}, {"TERCET SETSTREAM s DROPACKNOWLEDGED YES", "+OK"}})
	for _, id := range []string{"1-1", "2-1"} {
		c.want("XADD s "+id+" f v", "$3|"+id)
		c.raw("XREADGROUP GROUP g c COUNT 1 NOACK STREAMS s >\r\nXACK s g " + id + "\r\n")
		c.reply()
		c.wantLarge("XACK", c.reply(), ":0")
	}
}

// A trim that removes nothing leaves the log alone only if the leader has run it.
func TestScanningTrimsDoNotShareAnApplyStep(t *testing.T) {
	s, addr := nodeServer(t)
	c := dial(t, addr)
	c.check([][2]string{{"XGROUP CREATE s g 0 MKSTREAM", "+OK"}, {"XADD s 1-1 f v", "$3|1-1"}})
	const trim, n = "XTRIM s MAXLEN 0 ACKED", 50
	before := s.backend.Status().AppliedIndex
	for range n {
		c.check([][2]string{{"MULTI", "+OK"}, {trim, "+QUEUED"}, {trim, "+QUEUED"}, {"EXEC", "*2|:0|:0"}})
	}
	between := s.backend.Status().AppliedIndex
	c.raw(strings.Repeat(trim+"\r\n", n))
	for range n {
		c.wantLarge(trim, c.reply(), ":0")
	}
	if after := s.backend.Status().AppliedIndex; between-before >= n || after-between < n {
		t.Errorf("%d transactions took %d entries, and as many pipelined trims %d", n, between-before, after-between)
	}
}

func TestPipelinedAddsWithScanningTrimsDoNotShareAnApplyStep(t *testing.T) {
	s, addr := nodeServer(t)
	const n = 50
	for pair, merged := range map[string]bool{
		"XADD s MAXLEN 9 ACKED 1-* f v;XADD s MAXLEN 9 ACKED 1-* f v": false,
		"XADD t MAXLEN 9 ACKED * f v;XADD u MAXLEN 9 ACKED * f v":     false,
		"XADD v MAXLEN 9 ACKED * f v;XADD v MAXLEN 9 ACKED * f v":     true, // a run is trimmed once
	} {
		before := s.backend.Status().AppliedIndex
		for _, reply := range dial(t, addr).together(slices.Repeat(strings.Split(pair, ";"), n)...) {
			if reply[0] != '$' {
				t.Fatalf("%s: %s", pair, reply)
			}
		}
		if entries := s.backend.Status().AppliedIndex - before; merged != (entries < n) {
			t.Errorf("%d times %s took %d entries", n, pair, entries)
		}
	}
}

// A program that embeds nodes may give only some of them a Valkey port, and none a script runner.
func TestTransactionDeliversIfTheLeaderRunsNoScripts(t *testing.T) {
	nodes := nodetest.Start(t, 3)
	follows := func(n *raft.Node) bool { s := n.Status(); return s.Leader != "" && s.Leader != s.ID }
	waitFor(t, "a leader", func() bool { return slices.ContainsFunc(nodes, follows) })
	_, addr := start(t, Options{Backend: nodes[max(slices.IndexFunc(nodes, follows), 0)]})
	dial(t, addr).check([][2]string{
		{"XGROUP CREATE s g 0 MKSTREAM", "+OK"}, {"XADD s 1-1 f v", "$3|1-1"},
		{"MULTI", "+OK"}, {"XREADGROUP GROUP g c STREAMS s >", "+QUEUED"}, {"EXEC", "*1|*1|*2|$1|s|*1|*2|$3|1-1|…"},
	})
}
