package raft

import (
	"context"
	"strconv"
	"testing"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/kv/keyread"
)

// readK reads the key k from a node's own state. It returns "" if the node declines.
func readK(ctx context.Context, n *Node, stale bool) (value string) {
	get := keyread.Command{Row: kv.Lookup([]byte("get")), Args: [][]byte{[]byte("get"), []byte("k")}}
	n.LocalKeys().ReadKeys(ctx, &keyread.Run{Commands: []keyread.Command{get}, Stale: stale, Reply: func(v kv.Value) bool {
		value = string(v.Bytes)
		return true
	}})
	return value
}

func TestReadKeysIsLinearizableUnlessStale(t *testing.T) {
	c, w := patientCluster(t)
	for i := range 10 {
		must(t, c.node("n1"), setK(strconv.Itoa(i), 0))
		for _, n := range c.all() {
			var got string
			c.eventually("a local read", func() bool { got = readK(testContext(t), n, false); return got != "" })
			if got != strconv.Itoa(i) {
				t.Fatalf("%s read %q after write %d", n.cfg.Name, got, i)
			}
		}
	}
	w.hold(around("n1")...)
	defer w.hold()
	for _, n := range c.all() {
		if got := readK(briefly(t), n, false); got != "" {
			t.Errorf("%s read %q while the leader is cut off", n.cfg.Name, got)
		}
		if got := readK(briefly(t), n, true); got != "9" {
			t.Errorf("a stale read on %s: %q", n.cfg.Name, got)
		}
	}
}
