package proposal

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// sendTwice submits a command to one leader, which proposes it, and then resends it to the next.
func sendTwice(t *testing.T, kind proto.Kind, leaders [2]proto.NodeID) (*Call, []*command.Op) {
	out := &quietSender{}
	s := newSession("self", out, time.Now, 1<<20)
	s.opened(1)
	s.SetRoute(Route{Node: leaders[0], Term: 1})
	c := &Call{first: command.Op{Request: command.Request{Bytes: []byte("x"), Kind: kind}}}
	s.Submit(c, func(*Call) {})
	out.sent()[0].Claim()
	s.SetRoute(Route{Node: leaders[1], Term: 2})
	s.flush()
	if len(out.sent()) != 2 {
		t.Fatalf("%d attempts, want 2", len(out.sent()))
	}
	return c, out.sent()
}

// forEachFailover runs a test for each change of leader, and both paths by which a reply reaches a session.
func forEachFailover(t *testing.T, test func(t *testing.T, leaders [2]proto.NodeID, reply func(*command.Op))) {
	for path, reply := range map[string]func(*command.Op){
		"alone":   func(o *command.Op) { o.End(command.Outcome{Kind: command.Replied}) },
		"batched": func(o *command.Op) { repliedTo([]*command.Op{o}) },
	} {
		for _, leaders := range [][2]proto.NodeID{{"self", "b"}, {"b", "self"}, {"self", "self"}, {"b", "c"}} {
			t.Run(fmt.Sprint(path, leaders), func(t *testing.T) { test(t, leaders, reply) })
		}
	}
}

func TestReplyIsBareIfItsOwnAttemptWasLocal(t *testing.T) {
	forEachFailover(t, func(t *testing.T, leaders [2]proto.NodeID, reply func(*command.Op)) {
		for i, leader := range leaders {
			c, attempts := sendTwice(t, proto.CmdReceive, leaders)
			attempts[i].Reply.Index = 7
			reply(attempts[i])
			if got, err := c.Outcome(); got == nil || got.Bare != (leader == "self") {
				t.Errorf("the reply of attempt %d is %+v, %v", i+1, got, err)
			}
		}
	})
}

// The latest attempt may still lease, pop or write, and its caller must learn of that.
func TestEarlierReplyWithoutALogEntryIsIgnored(t *testing.T) {
	kinds := []proto.Kind{proto.CmdReceive, proto.CmdStreamReadGroup, proto.CmdBlockingCall, proto.CmdScript}
	forEachFailover(t, func(t *testing.T, leaders [2]proto.NodeID, reply func(*command.Op)) {
		for _, kind := range kinds {
			c, attempts := sendTwice(t, kind, leaders)
			attempts[1].Reply.Index = 7
			reply(attempts[0])
			reply(attempts[1])
			if got, err := c.Outcome(); got == nil || got.Index != 7 {
				t.Errorf("kind %d ended with %+v, %v", kind, got, err)
			}
		}
	})
}
