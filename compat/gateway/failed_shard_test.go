package gateway

import (
	"slices"
	"testing"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// withoutNode is a client that has dropped a node, as valkey-go does when Valkey 8 marks it as failed.
type withoutNode struct {
	valkey.Client
	addr string
}

func (c withoutNode) Nodes() map[string]valkey.Client {
	nodes := c.Client.Nodes()
	delete(nodes, c.addr)
	return nodes
}

func TestProbeNamesAShardThatTheClientHasDropped(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	shards := redistest.Cluster(t, 2)
	c, err := Target{Addr: shards[0].Addr()}.Dial()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_, away, err := fewestReplicas(t.Context(), withoutNode{c, shards[1].Addr()}, shards[0].Addr())
	if err != nil || !slices.Equal(away, []string{shards[1].Addr()}) {
		t.Errorf("away: %v, %v", away, err)
	}
}
