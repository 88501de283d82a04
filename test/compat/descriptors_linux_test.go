//go:build !portable

package compat

import (
	"bytes"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

func TestIdleConnectionsLeaveDescriptorsForStorage(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	n := harness.Start(t, harness.Options{Nodes: 1, Args: []string{"--wal-segment-size=8MiB"}, Wrap: func(string) []string {
		return []string{"sh", "-c", `ulimit -n 1024 && exec "$@"`, "sh"}
	}}).Nodes[0]
	client := n.NewClient()
	defer client.Close()
	publish := func() {
		t.Helper()
		if p := client.Publish(t.Context(), "t", bytes.Repeat([]byte("x"), 1<<20), nil); p.Outcome != harness.OK {
			t.Fatal(p.Answer)
		}
	}
	flood := func(addr string) (last *conn) {
		for range 1100 {
			last = dial(t, addr)
		}
		return last
	}
	control := dial(t, n.Valkey)
	if reply, err := flood(n.Valkey).reply(); !strings.Contains(reply, "max number of clients") {
		t.Fatalf("the last Valkey connection got %q, %v", reply, err)
	}
	publish() // one port leaves room for the other
	flood(n.HTTP)
	for range 40 { // several new segments
		publish()
	}
	if reply := control.must(t, "CONFIG GET maxclients"); !strings.Contains(reply, "336") {
		t.Errorf("maxclients: %s", reply)
	}
	n.Stop() // writes a checkpoint
}
