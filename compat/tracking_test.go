package compat

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/compat/internal/tracking"
	"tercet.dev/tercet/engine/kv/keyread"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

// TestTrackingBroadcast: with BCAST a client hears of every change of keys with its prefixes, whichever node was asked for
// it and whatever protocol it speaks, and of no other.
func TestTrackingBroadcast(t *testing.T) {
	nodes := nodetest.Start(t, 3)
	_, addr := start(t, Options{Backend: nodes[0], FlushAllowed: true})
	_, elsewhere := start(t, Options{Backend: nodes[1]})
	writer := dial(t, elsewhere)
	all := dial(t, addr)
	all.do("HELLO", "3")
	some := dial(t, addr)
	some.do("HELLO", "3")
	all.want("CLIENT TRACKING ON BCAST", "+OK")
	some.want("CLIENT TRACKING ON BCAST PREFIX order: PREFIX user:", "+OK")
	hears := func(c *client, keys ...string) {
		t.Helper()
		for _, k := range keys {
			want := ">2|$10|invalidate|*1|$" + itoa(int64(len(k))) + "|" + k
			if got := c.reply(); got != want {
				t.Errorf("heard %s, want %s", got, want)
			}
		}
	}
	for _, line := range []string{"XADD order:1 1-1 a b", "SET other v", "SET user:1 v"} {
		if got := writer.do(strings.Fields(line)...); strings.HasPrefix(got, "-") {
			t.Errorf("%s: %s", line, got)
		}
	}
	hears(some, "order:1", "order:1", "user:1") // a key that comes is told of as such, and for what came into it
	hears(all, "order:1", "order:1", "other", "user:1")
	for _, line := range []string{"XDEL order:1 1-1", "XGROUP CREATE order:1 g 0", "EXPIRE user:1 1000", "RENAME user:1 user:2", "GETDEL user:2", "SET user:3 a", "SET user:3 b"} {
		if got := writer.do(strings.Fields(line)...); strings.HasPrefix(got, "-") {
			t.Errorf("%s: %s", line, got)
		}
	}
	hears(some, "order:1", "order:1", "user:1")
	if got := some.reply(); got != ">2|$10|invalidate|*2|$6|user:1|$6|user:2" {
		t.Errorf("a key that moved: %s", got)
	}
	hears(some, "user:2", "user:3", "user:3")
	some.want("CLIENT TRACKING OFF", "+OK")
	writer.want("DEL order:1", ":1")
	some.want("PING", "+PONG")
}

// TestTrackingRedirect: what a client of RESP2 reads is invalidated at the client that it redirects to.
func TestTrackingRedirect(t *testing.T) {
	_, addr := nodeServer(t)
	ear, c := dial(t, addr), dial(t, addr)
	id := strings.TrimPrefix(ear.do("CLIENT", "ID"), ":")
	ear.want("SUBSCRIBE __redis__:invalidate", "*3|$9|subscribe|$20|__redis__:invalidate|:1")
	c.want("CLIENT TRACKING ON REDIRECT "+id, "+OK")
	c.want("CLIENT GETREDIR", ":"+id)
	c.want("TTL k", ":-2")
	dial(t, addr).want("SET k v", "+OK")
	if got := ear.reply(); got != "*3|$7|message|$20|__redis__:invalidate|*1|$1|k" {
		t.Errorf("the other client heard %s", got)
	}
	if got := c.do("CLIENT", "INFO"); !strings.Contains(got, " flags=t ") || !strings.Contains(got, " redir="+id+" ") {
		t.Errorf("CLIENT INFO: %s", got)
	}
	c.want("CLIENT TRACKINGINFO", "*6|$5|flags|*1|$2|on|$8|redirect|:"+id+"|$8|prefixes|*0")
	ear.nc.Close()
	waitFor(t, "the redirection to be broken", func() bool {
		return strings.Contains(c.do("CLIENT", "TRACKINGINFO"), "broken_redirect")
	})
	c.want("TTL k", ":-1")
	c.want("CLIENT TRACKING OFF", "+OK")
	c.want("CLIENT GETREDIR", ":-1")
}

// changingNode is a node where something happens between a read of a value and its reply.
type changingNode struct {
	*raft.Node
	keyread.Direct
	change func()
}

func (n *changingNode) LocalKeys() keyread.Replica { return changingKeys{n.Node.LocalKeys(), n} }

type changingKeys struct {
	keyread.Replica
	node *changingNode
}

func (k changingKeys) ReadKeys(ctx context.Context, run *keyread.Run) int {
	defer k.node.change()
	return k.Replica.ReadKeys(ctx, run)
}

// TestTrackingOrder: a change that is made while a value is on its way to the client is told behind the value, or the client would keep it.
func TestTrackingOrder(t *testing.T) {
	n := &changingNode{Node: nodetest.Start(t, 1)[0]}
	_, addr := start(t, Options{Backend: n})
	writer := dial(t, addr)
	n.change = func() { writer.want("SET k new", "+OK") }
	const changed = ">2|$10|invalidate|*1|$1|k"
	for _, mode := range []string{"", " BCAST"} {
		c := dial(t, addr)
		c.do("HELLO", "3")
		writer.want("SET k old", "+OK")
		c.want("CLIENT TRACKING ON"+mode, "+OK")
		c.want("GET k", "$3|old")
		if got := c.reply(); got != changed {
			t.Errorf("%s: behind the old value: %s", mode, got)
		}
		c.want("MULTI", "+OK")
		c.want("GET k", "+QUEUED")
		c.want("EXEC", "*1|$3|new")
		if got := c.reply(); got != changed {
			t.Errorf("%s: behind a transaction: %s", mode, got)
		}
		c.want("CLIENT TRACKING OFF", "+OK")
	}

	// A client that has read more than is remembered hears that all has changed, and goes on.
	n.change = func() {}
	c := dial(t, addr)
	c.do("HELLO", "3")
	c.want("CLIENT TRACKING ON", "+OK")
	c.want("GET k", "$3|new")
	c.send(append([]string{"EXISTS"}, slices.Repeat([]string{"x"}, limits.RememberedBytesMax/2/tracking.KeyBytes)...)...)
	for _, want := range []string{":0", ">2|$10|invalidate|_"} {
		if got := c.reply(); got != want {
			t.Errorf("with too much to remember: %s, want %s", got, want)
		}
	}
	c.want("GET k", "$3|new")
	writer.want("DEL k", ":1")
	if got := c.reply(); got != changed {
		t.Errorf("after it began anew: %s", got)
	}
}

// TestTrackingErrors: the options' rules, in Valkey's words.
func TestTrackingErrors(t *testing.T) {
	_, addr := nodeServer(t)
	for _, row := range []struct{ before, line, want string }{
		{"", "CLIENT TRACKING ON REDIRECT 999999", "-ERR The client ID you want redirect to does not exist"},
		{"", "CLIENT TRACKING ON REDIRECT x", "-ERR value is not an integer or out of range"},
		{"", "CLIENT TRACKING ON REDIRECT", "-ERR syntax error"},
		{"", "CLIENT TRACKING ON PREFIX a", "-ERR PREFIX option requires BCAST mode to be enabled"},
		{"", "CLIENT TRACKING ON BCAST OPTIN", "-ERR OPTIN and OPTOUT are not compatible with BCAST"},
		{"", "CLIENT TRACKING ON OPTIN OPTOUT", "-ERR You can't specify both OPTIN mode and OPTOUT mode"},
		{"", "CLIENT TRACKING ON BCAST PREFIX a PREFIX ab", "-ERR Prefix 'a' overlaps with another provided prefix 'ab'. Prefixes for a single client must not overlap."},
		{"CLIENT TRACKING ON BCAST PREFIX ab", "CLIENT TRACKING ON BCAST PREFIX a", "-ERR Prefix 'a' overlaps with an existing prefix 'ab'. Prefixes for a single client must not overlap."},
		{"CLIENT TRACKING ON BCAST", "CLIENT TRACKING ON", "-ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a different mode."},
		{"CLIENT TRACKING ON OPTIN", "CLIENT TRACKING ON OPTOUT", "-ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode."},
		{"CLIENT TRACKING ON BCAST PREFIX a", "CLIENT TRACKINGINFO", "*6|$5|flags|*2|$2|on|$5|bcast|$8|redirect|:0|$8|prefixes|*1|$1|a"},
		{"CLIENT TRACKING ON BCAST", "CLIENT CACHING YES", "-ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."},
		{"", "CLIENT TRACKING MAYBE", "-ERR syntax error"},
		{"", "CLIENT TRACKING ON BOGUS", "-ERR syntax error"},
	} {
		c := dial(t, addr)
		if row.before != "" {
			c.want(row.before, "+OK")
		}
		c.want(row.line, row.want)
	}
}

func TestUndeclaredKeysOfAScriptAreInvalidated(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	c.do("HELLO", "3")
	c.want("CLIENT TRACKING ON", "+OK")
	for _, keys := range []string{"1 a", "0"} {
		c.want("EVAL return(redis.call('exists','b',unpack(KEYS))) "+keys, ":0")
		c.wantLarge("after the script", c.reply(), ">2|$10|invalidate|*1|$1|b")
	}
}

func TestCachesAreEmptiedWithoutALeader(t *testing.T) {
	testenv.Integration(t)
	nodes, _, addrs := threeServers(t, Limits{})
	c := dial(t, addrs[2])
	c.do("HELLO", "3")
	c.check([][2]string{{"CLIENT TRACKING ON", "+OK"}, {"GET k", "_"}})
	nodes[1].Close()
	nodes[0].Close()
	c.wantLarge("without a leader", c.reply(), ">2|$10|invalidate|_")
}

// checkNoLoop uses keys with the prefix p, of one byte.
func checkNoLoop(t *testing.T, addr, elsewhere, p string) {
	other := dial(t, elsewhere)
	for _, mode := range []string{"", " BCAST PREFIX #"} {
		c := dial(t, addr)
		c.do("HELLO", "3")
		for _, step := range [][2]string{{"CLIENT TRACKING ON NOLOOP" + mode, "+OK"}, {"EXISTS #a #b #c #d #k", ":0"},
			{"SET #a v", "+OK"}, {"RPUSH #b v", ":1"}, {"BLPOP #b 1", "*2|…"}, {"XADD #c * f v", "$…"},
			{"MULTI", "+OK"}, {"INCR #d", "+QUEUED"}, {"EXEC", "*1|:1"},
			{"DEL #a #c #d", ":3"},
			{"SET #k mine", "+OK"}, {"GET #k", "$4|mine"}} {
			c.check([][2]string{{strings.ReplaceAll(step[0], "#", p), step[1]}})
		}
		other.want("DEL "+p+"k", ":1")
		c.wantLarge("after another's write", c.reply(), ">2|$10|invalidate|*1|$2|"+p+"k")
		c.want("CLIENT TRACKING OFF", "+OK")
	}
}

func TestNoLoopOmitsOnlyTheClientsOwnWrites(t *testing.T) {
	testenv.Integration(t)
	_, _, addrs := threeServers(t, Limits{})
	for i, addr := range addrs {
		checkNoLoop(t, addr, addrs[(i+1)%len(addrs)], strconv.Itoa(i))
	}
	t.Run("valkey", func(t *testing.T) {
		addr := redistest.StartProgram(t, "valkey-server").Addr()
		checkNoLoop(t, addr, addr, "0")
	})
}

func TestOwnWriteInvalidatesWithItsReply(t *testing.T) {
	_, _, addrs := threeServers(t, Limits{})
	for _, addr := range addrs[:2] {
		c := dial(t, addr)
		c.do("HELLO", "3")
		c.want("CLIENT TRACKING ON", "+OK")
		c.do("DBSIZE") // a follower catches up
		for _, write := range [][]string{
			{"SET n 1"}, {"SET n 1", "SET m 1"}, {incrScript}, {"EVAL return(redis.call('incr','n')) 0"}, {"MULTI", "INCR n", "EXEC"},
			{"DEL n"}, {"RPUSH n v"}, {"BLPOP n 0"},
		} {
			c.do("EXISTS", "n")
			// PING needs no other node, so it would overtake a late invalidation.
			got := append(c.together(write...), c.do("PING"), c.reply())
			if !slices.Contains(got, ">2|$10|invalidate|*1|$1|n") || got[len(got)-1] != "+PONG" {
				t.Fatalf("%q: %q", write, got)
			}
		}
	}
}
