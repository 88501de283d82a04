package raft

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/proposal"
)

// A command that does not fit one entry is refused before anything is proposed, through the leader and through others.
func TestCommandTooLarge(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	lead, follower := c.roles()
	large := &proto.KeyDelete{Keys: []string{strings.Repeat("k", limits.EntryBytesMax)}}
	for _, name := range []string{lead, follower} {
		n := c.node(name)
		if _, err := n.Propose(testContext(t), Proposal{Command: large.AppendTo(nil)}); errs.CodeOf(err) != errs.MessageTooLarge {
			t.Errorf("through %s: %v", name, err)
		}
		must(t, n, Proposal{Command: publishCommand("t", "x")})
	}
}

// A node that starts or stops has done nothing of what it is asked, and says so: the next leader is asked.
func TestForwardedToANodeThatDoesNotRun(t *testing.T) {
	var n Node
	b, err := n.forward(t.Context(), peer.Remote{}, proposal.KindCommand, nil)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(b, proposal.NotServing()) {
		t.Errorf("a command: %x", b)
	}
	var r adminReply
	if b, err = n.forward(t.Context(), peer.Remote{}, kindAdmin, nil); err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(b, &r); err != nil || r.Code != errs.NotLeader {
		t.Errorf("a wish: %+v, %v", r, err)
	}
}
