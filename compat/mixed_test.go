package compat

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

// together sends commands in one write and returns their replies.
func (c *client) together(lines ...string) (replies []string) {
	c.t.Helper()
	var all []byte
	for _, line := range lines {
		all = append(all, encodeCommand(strings.Fields(line)...)...)
	}
	go c.nc.Write(all)
	for range lines {
		replies = append(replies, c.reply())
	}
	return replies
}

const incrScript = "EVAL return(redis.call('incr',KEYS[1])) 1 n"

func TestMixedPipelineRepliesLikeSingleCommands(t *testing.T) {
	_, _, addrs := threeServers(t, Limits{})
	commands := []string{
		incrScript, incrScript, incrScript, "GET n", "SET K 1", "SET K v NX GET", "SET K v EX 0", "GET K", "GETDEL K", "INCR K",
		"DEL K", "DEL a b", "EXISTS K", "TYPE K", "EXPIRE K 1000", "PERSIST K", "RENAME K c", "HSET K f v", "HGETALL K",
		"RPUSH K x", "LPOP K 2", "LRANGE K 0 -1", "SADD K 1", "SMEMBERS K", "ZADD K 1.5 m", "ZRANGE K 0 -1 WITHSCORES",
		"XADD K 1-* f v", "XLEN K", "MGET a b", "PUBLISH c m", "PING", "NOSUCH",
		"XGROUP CREATE K g 0", "XREADGROUP GROUP g c STREAMS K >", "XACK K g 1-1", "XDEL K 1-0", "XRANGE K - +",
	}
	for seed, addr := range addrs[:2] {
		rnd := rand.New(rand.NewPCG(uint64(seed), 0))
		lines := make([]string, 400)
		for i := range lines {
			lines[i] = strings.Replace(commands[rnd.IntN(len(commands))], " K", " "+string(rune('a'+rnd.IntN(3))), 1)
		}
		c := dial(t, addr)
		c.do("HELLO", strconv.Itoa(2+seed))
		c.do("DEL", "a", "b", "c", "n")
		replies := c.together(lines...)
		c.do("DEL", "a", "b", "c", "n")
		for i, line := range lines {
			if want := c.do(strings.Fields(line)...); replies[i] != want {
				t.Fatalf("seed %d, command %d, %s: %q in a pipeline, %q alone", seed, i, line, replies[i], want)
			}
		}
	}
}

func TestMixedPipelineSharesLogEntries(t *testing.T) {
	nodes, _, addrs := threeServers(t, Limits{})
	index := func() uint64 {
		r, err := nodes[0].Propose(t.Context(), raft.Proposal{Command: (&proto.Tick{}).AppendTo(nil)})
		if err != nil {
			t.Fatal(err)
		}
		return r.Index
	}
	const turns = 500
	dial(t, addrs[0]).want("XGROUP CREATE s g 0 MKSTREAM", "+OK")
	for _, turn := range [][]string{
		{"SET k v", incrScript}, {"XADD s * f v", incrScript}, {"SET k v", "PUBLISH c m"}, {incrScript, "PUBLISH c m"},
		{"HSET h f v", "HGETALL h"}, {"SET k v", "GET k"}, {"SET k v", "GET k", "DEL k"}, {incrScript, "XACK s g 1-1"},
		{"SET k v", "CLIENT CACHING YES", "GET k"}, {"CLIENT CACHING YES", incrScript},
		{"CLIENT CACHING YES", "MULTI", "PTTL k", "GET k", "EXEC"}, {"SET k v", "CLIENT CACHING YES", "MULTI", "PTTL k", "GET k", "EXEC"},
		{"MULTI", "SET k v", "PUBLISH c m", "EXEC"}, {"MULTI", incrScript, "PUBLISH c m", "EXEC"}, {incrScript, "MULTI", "SET k v", "EXEC"},
	} {
		c := dial(t, addrs[0])
		c.want("CLIENT TRACKING ON OPTIN", "+OK") // the default of valkey-go
		before := index()
		for _, reply := range c.together(slices.Repeat(turn, turns)...) {
			if reply[0] == '-' {
				t.Fatalf("%q: %s", turn, reply)
			}
		}
		if entries := index() - before; entries > turns/2 {
			t.Errorf("%d turns of %q took %d log entries", turns, turn, entries)
		} else {
			t.Logf("%d log entries for %q", entries, turn)
		}
	}
}

func TestPipelinedMessagesFollowTheirWritesInOrder(t *testing.T) {
	_, _, addrs := threeServers(t, Limits{})
	subscriber, reader, publisher := dial(t, addrs[2]), dial(t, addrs[0]), dial(t, addrs[1])
	subscriber.do("SUBSCRIBE", "c")
	const messages = 3000 // more than a connection queues
	var input strings.Builder
	want := make([][]string, messages+1)
	for i := 1; i <= messages; i++ {
		publish := "PUBLISH c"
		if i > 2500 && i%7 == 0 {
			publish = `EVAL "return redis.call('publish','c',ARGV[1])" 1 n`
		}
		if i > 2700 && i%3 > 0 {
			fmt.Fprintf(&input, "MULTI\r\nINCR n\r\n%s %d\r\nEXEC\r\n", publish, i)
			want[i] = []string{"+OK", "+QUEUED", "+QUEUED", fmt.Sprintf("*2|:%d|:1", i)}
			continue
		}
		fmt.Fprintf(&input, "INCR n\r\n%s %d\r\n", publish, i)
		want[i] = []string{":" + strconv.Itoa(i), ":1"}
	}
	go publisher.nc.Write([]byte(input.String()))
	for i, written := 1, 0; i <= messages; i++ {
		if got := subscriber.reply(); !strings.HasSuffix(got, "|"+strconv.Itoa(i)) {
			t.Fatalf("message %d is %s", i, got)
		}
		if written < i {
			_, value, _ := strings.Cut(reader.do("GET", "n"), "|")
			written, _ = strconv.Atoi(value)
			if written < i {
				t.Fatalf("message %d arrived after %d writes", i, written)
			}
		}
		for _, reply := range want[i] {
			publisher.wantReply("the publisher", reply)
		}
	}
}

// fullDisk refuses the script requests that contain a SET.
type fullDisk struct{ *raft.Node }

func (b fullDisk) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	if strings.Contains(string(p.Command), "\x03SET") {
		return raft.Reply{}, errs.Of(errs.DiskFull)
	}
	return b.Node.Propose(ctx, p)
}

func TestFullDiskRefusesOnlyTheWritesOfAMixedPipeline(t *testing.T) {
	_, addr := start(t, Options{Backend: fullDisk{nodetest.Start(t, 1)[0]}})
	c := dial(t, addr)
	c.want("RPUSH l a b", ":2")
	got := c.together("EVAL return(redis.call('lpop',KEYS[1])) 1 l", "SET k v", "LPOP l")
	if got[0] != "$1|a" || got[1][0] != '-' || got[2] != "$1|b" {
		t.Errorf("%q", got)
	}
}
