package compat

import (
	"context"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

type keyQueryCounter struct {
	*raft.Node
	queries atomic.Int64
}

func (n *keyQueryCounter) Query(ctx context.Context, q proto.Query) (proto.Answer, error) {
	if q.Kind == proto.QueryCall {
		n.queries.Add(1)
	}
	return n.Node.Query(ctx, q)
}

func TestBackendThatOverridesQuerySeesKeyReads(t *testing.T) {
	n := &keyQueryCounter{Node: nodetest.Start(t, 1)[0]}
	_, addr := start(t, Options{Backend: n})
	c := dial(t, addr)
	c.want("SET k v", "+OK")
	c.want("GET k", "$1|v")
	c.want("STRLEN k", ":1")
	if got := n.queries.Load(); got != 2 {
		t.Errorf("Query saw %d of 2 reads", got)
	}
}
