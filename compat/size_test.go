package compat

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

// threeServers runs a front end on each node of a cluster. The leader comes first.
func threeServers(t *testing.T, l Limits) (nodes []*raft.Node, servers []*Server, addrs []string) {
	t.Helper()
	nodes = nodetest.Start(t, 3)
	leader := -1
	waitFor(t, "a leader", func() bool {
		leader = slices.IndexFunc(nodes, func(n *raft.Node) bool { _, leads := n.Leading(); return leads })
		return leader >= 0
	})
	nodes[0], nodes[leader] = nodes[leader], nodes[0]
	for _, n := range nodes {
		s, addr := start(t, Options{Backend: n, Limits: l, FlushAllowed: true})
		servers, addrs = append(servers, s), append(addrs, addr)
	}
	return nodes, servers, addrs
}

// pipeline sends commands in one write and checks their replies.
func (c *client) pipeline(steps ...[2]string) {
	c.t.Helper()
	var all []byte
	for _, step := range steps {
		all = append(all, encodeCommand(strings.Fields(step[0])...)...)
	}
	go c.nc.Write(all)
	for i, step := range steps {
		if got := c.reply(); got != step[1] {
			c.t.Fatalf("command %d, %.60s: got %d bytes, %.200s; want %d bytes, %.200s", i, step[0], len(got), got, len(step[1]), step[1])
		}
	}
}

func bulkReply(s string) string { return fmt.Sprintf("$%d|%s", len(s), s) }

// Values, requests and replies above the size of a log entry and of a frame, through a follower.
func TestValuesLargerThanAnEntry(t *testing.T) {
	testenv.Bulk(t)
	t.Parallel()
	_, _, addrs := threeServers(t, Limits{})
	c, worker := dial(t, addrs[1]), dial(t, addrs[2])
	value := strings.Repeat("0123456789", 900_000)
	whole := bulkReply(value)
	worker.send("BLPOP", "jobs", "0")
	c.pipeline([2]string{"SET s " + value, "+OK"}, [2]string{"APPEND s !", ":9000001"}, [2]string{"GETDEL s", bulkReply(value + "!")},
		[2]string{"RPUSH jobs " + value, ":1"}, [2]string{"EXISTS s", ":0"})
	if got := worker.reply(); got != "*2|$4|jobs|"+whole {
		t.Errorf("BLPOP gave %d bytes: %.100s", len(got), got)
	}
	c.pipeline([2]string{"MULTI", "+OK"}, [2]string{"HSET h data " + value, "+QUEUED"}, [2]string{"XADD events 1-1 f v", "+QUEUED"},
		[2]string{"XRANGE events - +", "+QUEUED"}, [2]string{"HGET h data", "+QUEUED"},
		[2]string{"EXEC", "*4|:1|$3|1-1|*1|*2|$3|1-1|*2|$1|f|$1|v|" + whole})
	worker.pipeline([2]string{"HGET h data", whole}, [2]string{"EVAL return(redis.call('hget','h','data')) 0", whole},
		[2]string{"EVAL redis.call('hset','h','result',ARGV[1])return(redis.call('xadd','events','2-1','r',ARGV[1])) 0 " + value, "$3|2-1"},
		[2]string{"HSTRLEN h result", ":9000000"}, [2]string{"XRANGE events 2 +", "*1|*2|$3|2-1|*2|$1|r|" + whole})
}

func TestLargestValue(t *testing.T) {
	testenv.Integration(t)
	testenv.Bulk(t)
	_, _, addrs := threeServers(t, Limits{})
	value := strings.Repeat("v", limits.LargeValueBytesMax)
	c := dial(t, addrs[1])
	c.pipeline([2]string{"RPUSH l " + value, ":1"}, [2]string{"LINDEX l 0", bulkReply(value)}, [2]string{"LPOP l", bulkReply(value)})
	if got := c.do("SET", "s", value+"v"); !strings.HasPrefix(got, "-ERR ") || !strings.Contains(got, "64 MiB") {
		t.Errorf("a larger value: %.200s", got)
	}
	c.want("EXISTS l s", ":0")
}

const fillSet = "for i = 1, ARGV[1] do redis.call('sadd', KEYS[1], string.rep('m', 100) .. i) end return redis.call('scard', KEYS[1])"

// Commands that exceed one apply step keep their place in a pipeline, among key commands, stream commands and transactions.
func TestLargeCommandsKeepTheirOrder(t *testing.T) {
	t.Parallel()
	_, _, addrs := threeServers(t, Limits{})
	c := dial(t, addrs[1])
	const members = 30_000
	if got := c.do("EVAL", fillSet, "1", "big", fmt.Sprint(members)); got != fmt.Sprint(":", members) {
		t.Fatal(got)
	}
	var steps [][2]string
	for i := 1; i <= 4; i++ {
		steps = append(steps, [][2]string{
			{fmt.Sprint("SADD big x", i), ":1"}, {"SUNIONSTORE copy big", fmt.Sprint(":", members+i)}, {fmt.Sprint("SREM copy x", i), ":1"},
			{fmt.Sprintf("XADD s %d-1 f v", i), fmt.Sprintf("$3|%d-1", i)}, {"SCARD copy", fmt.Sprint(":", members+i-1)},
			{"MULTI", "+OK"}, {"SDIFFSTORE rest big copy", "+QUEUED"}, {"XLEN s", "+QUEUED"}, {"DEL copy", "+QUEUED"}, {"EXEC", fmt.Sprintf("*3|:1|:%d|:1", i)},
			{"MULTI", "+OK"}, {"XGROUP CREATE s g" + fmt.Sprint(i) + " 0", "+QUEUED"}, {"EXISTS copy", "+QUEUED"}, {"EXEC", "*2|+OK|:0"},
		}...)
	}
	steps = append(steps, [2]string{"MULTI", "+OK"})
	for range 5000 {
		steps = append(steps, [2]string{"SETRANGE long 3000000 x", "+QUEUED"})
	}
	steps = append(steps, [2]string{"EXEC", "*5000" + strings.Repeat("|:3000001", 5000)})
	for i := range 1000 {
		steps = append(steps, [2]string{"APPEND long y", fmt.Sprint(":", 3000002+i)})
	}
	c.pipeline(steps...)

	other := dial(t, addrs[2])
	c.want("WATCH watched", "+OK")
	other.want("SET watched 1", "+OK")
	c.pipeline([2]string{"MULTI", "+OK"}, [2]string{"SUNIONSTORE copy big", "+QUEUED"}, [2]string{"EXEC", "*-1"}, [2]string{"EXISTS copy", ":0"})
}

// A script whose rows are still being uploaded when the leader stops is applied once and whole.
func TestLargeScriptThroughFailover(t *testing.T) {
	t.Parallel()
	nodes, _, addrs := threeServers(t, Limits{})
	c, reader := dial(t, addrs[1]), dial(t, addrs[2])
	c.want("SET runs 0", "+OK")
	before := nodes[1].Status().AppliedIndex
	c.send("EVAL", "for i = 1, 20000 do redis.call('set', 'k' .. i, string.rep('v', 500)) end return redis.call('incr', 'runs')", "0")
	waitFor(t, "the upload to begin", func() bool { return nodes[1].Status().AppliedIndex >= before+8 })
	if got := reader.do("DBSIZE"); got != ":1" && got != ":20001" {
		t.Errorf("a part of the script is visible: %s keys", got)
	}
	if err := nodes[0].Close(); err != nil {
		t.Fatal(err)
	}
	if got := c.reply(); got != ":1" {
		t.Errorf("the script's reply: %s", got)
	}
	reader.pipeline([2]string{"GET runs", "$1|1"}, [2]string{"DBSIZE", ":20001"}, [2]string{"STRLEN k20000", ":500"})
}

// A script outlasts the request timeout, and so does a write that waits behind it. Both get their results.
func TestWaitingForAScriptIsNoTimeout(t *testing.T) {
	t.Parallel()
	const timeout = 2 * time.Second
	_, servers, addrs := threeServers(t, Limits{RequestTimeout: timeout})
	c, other := dial(t, addrs[1]), dial(t, addrs[2])
	// The script's log function holds it, as a busy machine would.
	runs, release := make(chan struct{}), make(chan struct{})
	servers[0].scripts.Log = func(int, string) {
		runs <- struct{}{}
		<-release
	}
	c.send("EVAL", "local n = redis.call('incr', 'n') redis.log(redis.LOG_WARNING, '') return n", "0")
	<-runs
	other.want("SET n 10", "+OK") // a conflict, so the second run is behind the fence
	release <- struct{}{}
	<-runs
	other.send("INCR", "n")
	// Fences are 250 ms apart, and no other entry can be applied.
	from := servers[0].backend.Status().AppliedIndex
	waitFor(t, "the timeout to pass", func() bool { return servers[0].backend.Status().AppliedIndex >= from+12 })
	close(release)
	if script, waiting := c.reply(), other.reply(); script != ":11" || waiting != ":12" {
		t.Errorf("the script got %s, and the write behind it %s", script, waiting)
	}
}

func TestTransactionsWithManyStreamCommands(t *testing.T) {
	testenv.Integration(t)
	testenv.Bulk(t)
	_, _, addrs := threeServers(t, Limits{})
	c := dial(t, addrs[1])
	for _, size := range [][2]int{{4000, 1000}, {34, 1600 << 10}} {
		key, value := fmt.Sprint("s", size[0]), strings.Repeat("v", size[1])
		steps, ids := [][2]string{{"MULTI", "+OK"}}, fmt.Sprint("*", size[0])
		for i := range size[0] {
			id := fmt.Sprint(i, "-1")
			steps, ids = append(steps, [2]string{"XADD " + key + " " + id + " f " + value, "+QUEUED"}), ids+"|"+bulkReply(id)
		}
		c.nc.SetDeadline(time.Now().Add(time.Minute))
		c.pipeline(append(steps, [2]string{"EXEC", ids}, [2]string{"XLEN " + key, fmt.Sprint(":", size[0])},
			[2]string{"XRANGE " + key + " 33 33", "*1|*2|$4|33-1|*2|$1|f|" + bulkReply(value)})...)
	}
	// The events of a BullMQ flow.
	c.wantScript(`for i=1,32000 do redis.call('xadd','events','maxlen','~',10000,'*','job',string.rep('j',150)) end
		return redis.call('xlen','events')`, ":10000")
	c.want("XLEN events", ":10000")
}
