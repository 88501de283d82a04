package server

import (
	"bytes"
	"context"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

// overtakenNode calls overtake before it proposes the first restore in group g of topic t.
type overtakenNode struct {
	*raft.Node
	done     atomic.Bool
	overtake func()
}

func (n *overtakenNode) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	restore := (&proto.Job{Topic: "t", Group: "g", Op: proto.RestoreJob}).AppendTo(nil)
	if bytes.HasPrefix(p.Command, restore[:len(restore)-2]) && !n.done.Swap(true) {
		n.overtake()
	}
	return n.Node.Propose(ctx, p)
}

func TestOvertakenRetryChecksTheMessageAgain(t *testing.T) {
	for ending, status := range map[string]int{"acknowledged": 409, "cancelled": 204} {
		node := &overtakenNode{Node: newNode(t)}
		_, base := start(t, Options{Backend: node})
		sendMessage(t, base, "t", []byte("x"))
		receive := func() (id, lease string) {
			head := receiveMessages(t, base, "t", "g", wire.MediaMultipart)[0].head
			return head["vqs-message-id"], base + "/api/v3/topic/t/consumer/g/lease/" + head["vqs-receipt-handle"]
		}
		id, lease := receive()
		job := base + "/v1/topics/t/groups/g/messages/" + id
		expect(t, call(t, "POST", job+"/cancel", nil), 204, "")
		call(t, "DELETE", lease, nil)
		node.overtake = func() {
			expect(t, call(t, "POST", job+"/retry", nil), 204, "")
			if ending == "cancelled" {
				expect(t, call(t, "POST", job+"/cancel", nil), 204, "")
				return
			}
			_, lease := receive()
			expect(t, call(t, "DELETE", lease, nil), 204, "")
		}
		if r := call(t, "POST", job+"/retry", nil); r.status != status || !node.done.Load() {
			t.Errorf("%s meanwhile: %d %s", ending, r.status, r.body)
		}
	}
}
