package compat

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

// blockOn sends a command and waits until the server has n blocked clients.
func (c *client) blockOn(s *Server, n int64, line string) {
	c.t.Helper()
	c.send(strings.Fields(line)...)
	waitFor(c.t, line+" to block", func() bool { return s.blocked.Load() == n })
}

func (c *client) wantReply(what, want string) {
	c.t.Helper()
	if got := c.reply(); got != want {
		c.t.Errorf("%s: %s, want %s", what, got, want)
	}
}

// popCases are the blocking commands, each with a write that serves it, its reply, and a read with its reply once the pop is undone.
var popCases = []struct{ pop, push, reply, read, undone string }{
	{"BLPOP none k 0", "RPUSH k a b", "*2|$1|k|$1|a", "LRANGE k 0 -1", "*2|$1|a|$1|b"},
	{"BRPOP k k 0", "RPUSH k a b", "*2|$1|k|$1|b", "LRANGE k 0 -1", "*2|$1|a|$1|b"},
	{"BLMPOP 0 2 none k LEFT COUNT 2", "RPUSH k a b c", "*2|$1|k|*2|$1|a|$1|b", "LRANGE k 0 -1", "*3|$1|a|$1|b|$1|c"},
	{"BLMPOP 0 1 k RIGHT COUNT 2", "RPUSH k a b c", "*2|$1|k|*2|$1|c|$1|b", "LRANGE k 0 -1", "*3|$1|a|$1|b|$1|c"},
	{"BLMOVE k to LEFT RIGHT 0", "RPUSH k a b", "$1|a", "LRANGE to 0 -1", "*1|$1|a"},
	{"BRPOPLPUSH k to 0", "RPUSH k a b", "$1|b", "LRANGE to 0 -1", "*1|$1|b"},
	{"BZPOPMIN none k 0", "ZADD k 1.5 a 2 b", "*3|$1|k|$1|a|$3|1.5", "ZSCORE k a", "$3|1.5"},
	{"BZPOPMAX k 0", "ZADD k 1 a inf b", "*3|$1|k|$1|b|$3|inf", "ZSCORE k b", "$3|inf"},
	{"BZMPOP 0 1 k MIN COUNT 2", "ZADD k 1 a 2 b", "*2|$1|k|*2|*2|$1|a|$1|1|*2|$1|b|$1|2", "ZMSCORE k a b", "*2|$1|1|$1|2"},
}

func TestBlockingPops(t *testing.T) {
	nodes := nodetest.Start(t, 3)
	for i, x := range popCases {
		s, addr := start(t, Options{Backend: nodes[i%3]})
		_, other := start(t, Options{Backend: nodes[(i+1)%3]})
		b, c, admin := dial(t, addr), dial(t, other), dial(t, addr)
		id := b.do("CLIENT", "ID")[1:]
		b.want(fmt.Sprint("SELECT ", i+1), "+OK")
		c.want(fmt.Sprint("SELECT ", i+1), "+OK")
		b.want(strings.Replace(x.pop, " 0", " 0.01", 1), "*-1")

		b.blockOn(s, 1, x.pop)
		admin.want("CLIENT UNBLOCK "+id, ":1")
		b.wantReply(x.pop, "*-1")
		b.blockOn(s, 1, x.pop)
		admin.want("CLIENT UNBLOCK "+id+" ERROR", ":1")
		b.wantReply(x.pop, "-"+errUnblocked)

		b.blockOn(s, 1, x.pop)
		b.raw("PING behind\r\n")
		admin.do(strings.Fields(x.push)...) // in another database
		admin.want("DEL k", ":1")
		c.do(strings.Fields(x.push)...)
		b.wantReply(x.pop, x.reply)
		b.wantReply(x.pop, "$6|behind")

		c.do("DEL", "k")
		b.blockOn(s, 1, x.pop)
		c.check([][2]string{{"MULTI", "+OK"}, {"SET k string", "+QUEUED"}, {"EXEC", "*1|+OK"}})
		c.want(x.pop, "-"+render.ErrWrongType)
		c.check([][2]string{{"MULTI", "+OK"}, {"DEL k", "+QUEUED"}, {x.pop, "+QUEUED"}, {x.push, "+QUEUED"}, {"EXEC", "*3|:1|…"}})
		b.wantReply(x.pop, x.reply)
	}
}

func TestBlockingPopArguments(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	c.check([][2]string{
		{"BLPOP k -1", "-ERR timeout is negative"},
		{"BLPOP k soon", "-ERR timeout is not a float or out of range"},
		{"BLMOVE k to UP DOWN 0", "-" + argv.ErrSyntax},
		{"BLMPOP 0 0 k LEFT", "-ERR numkeys should be greater than 0"},
		{"BZMPOP 0 5 k MIN", "-" + argv.ErrSyntax},
		{"RPUSH low 1", ":1"},
		{"RPUSH high 2", ":1"},
		{"BLPOP none high low 0.0001", "*2|$4|high|$1|2"},
		{"HELLO 3", "%…"},
		{"BLPOP none 0.001", "_"},
	})
	many := strings.Fields("BLPOP " + strings.Repeat(strings.Repeat("k", 1000)+" ", 70) + "0")
	c.wantLarge("many keys", c.do(many...), "-ERR the keys of a blocking command may have 64 KiB in total")
}

// lateReplies is a node whose reply to a blocking pop arrives only after the wait was stopped.
type lateReplies struct {
	Backend
	applied chan struct{}
}

func (l lateReplies) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	r, err := l.Backend.Propose(ctx, p)
	if proto.Kind(p.Command[0]) == proto.CmdBlockingCall {
		l.applied <- struct{}{}
		<-p.Stop
	}
	return r, err
}

func TestPopOfDisconnectedClientIsUndone(t *testing.T) {
	backend := lateReplies{nodetest.Start(t, 1)[0], make(chan struct{}, 1)}
	s, addr := start(t, Options{Backend: backend})
	c := dial(t, addr)
	for _, x := range popCases {
		c.do("DEL", "k", "to")
		gone := dial(t, addr)
		gone.blockOn(s, 1, x.pop)
		c.do(strings.Fields(x.push)...)
		<-backend.applied
		gone.nc.Close()
		waitFor(t, x.pop+" to be undone", func() bool { return s.blocked.Load() == 0 && c.do(strings.Fields(x.read)...) == x.undone })
	}
}

// TestBlockedPopSurvivesAnotherType: a pop that shares the entry of a push goes on waiting if the key holds another type by then.
func TestBlockedPopSurvivesAnotherType(t *testing.T) {
	node := nodetest.Start(t, 1)[0]
	s, addr := start(t, Options{Backend: node})
	b, c := dial(t, addr), dial(t, addr)
	for _, x := range popCases {
		c.do("DEL", "k", "to")
		b.blockOn(s, 1, x.pop)
		waitFor(t, "the pop to reach the leader", func() bool { return parkedOn(t, node) == 1 })
		c.check([][2]string{
			{"DEL k", ":0"}, {"DEL k", ":0"}, // the leader checks the types of a new pop's keys between entries
			{"MULTI", "+OK"}, {x.push, "+QUEUED"}, {"DEL k", "+QUEUED"}, {"SET k string", "+QUEUED"}, {"EXEC", "*3|…"},
			{x.push, "-" + render.ErrWrongType}, {x.pop, "-" + render.ErrWrongType}, {"DEL k", ":1"}, {x.push, ":…"},
		})
		b.wantReply(x.pop, x.reply)
	}
	c.check([][2]string{{"DEL k", ":…"}, {"SET to string", "+OK"}})
	b.blockOn(s, 1, "BLMOVE k to LEFT LEFT 0")
	c.want("RPUSH k a", ":1")
	b.wantReply("BLMOVE to a string", "-"+render.ErrWrongType)
}

// parkedOn returns how many commands wait on the leader.
func parkedOn(t *testing.T, node *raft.Node) (n int) {
	families, err := node.Gatherer().Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == "tercet_receives_parked" {
			n = int(f.Metric[0].GetGauge().GetValue())
		}
	}
	return n
}
