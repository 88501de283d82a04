package compat

import (
	"strings"
	"testing"

	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
)

// check sends lines and compares the replies; a reply that ends with … is only a beginning.
func (c *client) check(lines [][2]string) {
	c.t.Helper()
	for _, x := range lines {
		got := c.do(strings.Fields(x[0])...)
		if begin, part := strings.CutSuffix(x[1], "…"); got != x[1] && !(part && strings.HasPrefix(got, begin)) {
			c.t.Errorf("%s\n got %s\nwant %s", x[0], got, x[1])
		}
	}
}

// TestOtherCommands: what clients and tools ask for now and then, and no other test does.
func TestOtherCommands(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	c.check([][2]string{
		{"XADD k 1-1 f v", "$3|1-1"},
		{"XADD k 1-2 f v", "$3|1-2"},
		{"XADD k 1-3 f v", "$3|1-3"},
		{"XGROUP CREATE k g 0", "+OK"},
		{"XREADGROUP GROUP g c COUNT 2 STREAMS k >", "*1|*2|$1|k|*2|…"},
		{"XACKDEL k g KEEPREF IDS 1 1-1", "*1|:1"},
		{"XACKDEL k g IDS 1 1-1", "*1|:-1"},
		{"XDELEX k ACKED IDS 2 1-2 9-9", "*2|:2|:2"},
		{"XDELEX k IDS 2 1-2 1-3", "*2|:1|:1"},
		{"XDELEX k IDS 2 1-2", "-ERR …"},
		{"XLEN k", ":0"},
		{"OBJECT ENCODING k", "$6|stream"},
		{"OBJECT IDLETIME k", "-ERR idle time not tracked…"},
		{"OBJECT FREQ k", "-ERR An LFU maxmemory policy is not selected…"},
		{"OBJECT ENCODING none", "$-1"},
		{"MEMORY USAGE k", ":…"},
		{"MEMORY USAGE none", "$-1"},
		{"FLUSHDB", "+OK"},
		{"DBSIZE", ":0"},
		{"LASTSAVE", ":…"},
		{"LOLWUT", "$…"},
		{"LATENCY DOCTOR", "$…"},
		{"LATENCY GRAPH x", "-ERR No samples available for event 'x'"},
		{"LATENCY HISTOGRAM", "*0"},
		{"LATENCY HISTORY x", "*0"},
		{"LATENCY LATEST", "*0"},
		{"LATENCY RESET", ":0"},
		{"SLOWLOG LEN", ":0"},
		{"SLOWLOG RESET", "+OK"},
		{"COMMAND COUNT", ":…"},
		{"COMMAND LIST FILTERBY PATTERN xle*", "*1|$4|xlen"},
		{"COMMAND LIST FILTERBY MODULE x", "*0"},
		{"COMMAND DOCS nosuch", "*0"},
		{"CONFIG RESETSTAT", "+OK"},
		{"CONFIG REWRITE", "-ERR The server is running without a config file"},
		{"ASKING", "+OK"},
		{"CLUSTER ADDSLOTSRANGE 0 100", "-ERR This instance has cluster support disabled"},
		{"CLUSTER DELSLOTSRANGE 0 100", "-ERR This instance has cluster support disabled"},
		{"CLUSTER FLUSHSLOTS", "-ERR This instance has cluster support disabled"},
		{"CLUSTER BUMPEPOCH", "-ERR This instance has cluster support disabled"},
		{"CLUSTER COUNT-FAILURE-REPORTS x", "-ERR This instance has cluster support disabled"},
		{"CLUSTER SET-CONFIG-EPOCH 1", "-ERR This instance has cluster support disabled"},
		{"CLUSTER SLOT-STATS SLOTSRANGE 0 1", "-ERR This instance has cluster support disabled"},
		{"CLIENT CAPA redirect", "+OK"},
		{"CLIENT PAUSE 1", "-ERR …"},
		{"CLIENT UNPAUSE", "+OK"},
		{"ACL CAT nosuch", "-ERR Unknown category 'nosuch'"},
		{"ACL GENPASS 5", "$2|…"},
		{"ACL SETUSER bob on >pw ~a* +xadd", "+OK"},
		{"ACL DRYRUN bob XADD a * f v", "+OK"},
		{"ACL DRYRUN bob XADD k * f v", "$…"},
		{"ACL LIST", "*2|…"},
		{"ACL SAVE", "+OK"},
	})
	for _, s := range command.Specs() {
		for _, k := range s.Subcommands {
			if name, ok := strings.CutSuffix(k.Name, "|help"); ok && name != "cluster" {
				if got := c.do(name, "HELP"); !strings.HasPrefix(got, "*") || !strings.HasSuffix(got, "|+HELP|+    Print this help.") {
					t.Errorf("%s HELP: %s", name, got)
				}
			}
		}
	}
}

// TestPatternSubscriptions: a subscriber to a pattern is told which one it was, and who listens can be asked for.
func TestPatternSubscriptions(t *testing.T) {
	_, addr := start(t, Options{})
	sub, c := dial(t, addr), dial(t, addr)
	sub.want("PSUBSCRIBE news.*", "*3|$10|psubscribe|$6|news.*|:1")
	sub.want("SUBSCRIBE jobs", "*3|$9|subscribe|$4|jobs|:2")
	sub.want("SSUBSCRIBE shard", "*3|$10|ssubscribe|$5|shard|:1")
	c.check([][2]string{
		{"PUBSUB CHANNELS", "*1|$4|jobs"},
		{"PUBSUB CHANNELS x*", "*0"},
		{"PUBSUB NUMPAT", ":1"},
		{"PUBSUB NUMSUB jobs none", "*4|$4|jobs|:1|$4|none|:0"},
		{"PUBSUB SHARDCHANNELS", "*1|$5|shard"},
		{"PUBSUB SHARDNUMSUB shard", "*2|$5|shard|:1"},
		{"PUBLISH news.today hello", ":1"},
	})
	if got := sub.reply(); got != "*4|$8|pmessage|$6|news.*|$10|news.today|$5|hello" {
		t.Errorf("the subscriber got %s", got)
	}
	sub.want("PUNSUBSCRIBE", "*3|$12|punsubscribe|$6|news.*|:1")
	c.want("PUBLISH news.today hello", ":0")
}

// TestClusterCommands: what cluster clients and tools ask of a cluster of one shard.
func TestClusterCommands(t *testing.T) {
	f := newFake()
	f.query = func(proto.Query) (proto.Answer, error) {
		keys := kv.Array([]kv.Value{kv.Bulk([]byte("k")), kv.Bulk([]byte("other")), kv.Bulk([]byte("{k}2"))})
		return proto.Answer{Stream: &proto.StreamAnswer{Value: keys.AppendTo(nil)}}, nil
	}
	_, addr := start(t, Options{Backend: f, Cluster: true})
	c := dial(t, addr)
	leader, follower := hexID("n1.i1"), hexID("n2.i2")
	c.check([][2]string{
		{"CLUSTER MYID", "$40|" + leader},
		{"CLUSTER MYSHARDID", "$40|…"},
		{"CLUSTER SHARDS", "*1|*4|$5|slots|*2|:0|:16383|$5|nodes|*3|*14|$2|id|$40|" + leader + "|$4|port|:6379|…"},
		{"CLUSTER REPLICAS " + leader, "*2|…"},
		{"CLUSTER SLAVES " + follower, "-ERR The specified node is not a master"},
		{"CLUSTER REPLICAS nosuch", "-ERR Unknown node nosuch"},
		{"CLUSTER LINKS", "*0"},
		{"CLUSTER COUNTKEYSINSLOT 7629", ":2"},
		{"CLUSTER COUNTKEYSINSLOT 16384", "-ERR Invalid slot"},
		{"CLUSTER GETKEYSINSLOT 7629 1", "*1|$1|k"},
		{"CLUSTER GETKEYSINSLOT 7629 10", "*2|$1|k|$4|{k}2"},
		{"CLUSTER SAVECONFIG", "+OK"},
		{"CLUSTER RESET", "-ERR CLUSTER RESET is not supported…"},
		{"CLUSTER ADDSLOTSRANGE 0 100", "-ERR CLUSTER ADDSLOTSRANGE is not supported…"},
		{"CLUSTER COUNT-FAILURE-REPORTS " + leader, "-ERR CLUSTER COUNT-FAILURE-REPORTS is not supported…"},
		{"CLUSTER HELP", "*…"},
	})
	nodes := c.do("CLUSTER", "NODES")
	for _, want := range []string{leader + " 127.0.0.1:6379@6379 myself,master - 0 0 ", " connected 0-16383", follower + " 127.0.0.1:6380@6380 slave " + leader + " "} {
		if !strings.Contains(nodes, want) {
			t.Errorf("CLUSTER NODES has no %q: %s", want, nodes)
		}
	}
}
