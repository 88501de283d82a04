package upgrade

import (
	"testing"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

// TestFunctionsSurvive calls a function after a replay of the log, after a start from a checkpoint, in a
// restored backup, and on a leader that has received it in a snapshot.
func TestFunctionsSurvive(t *testing.T) {
	t.Parallel()
	binary, dest := harness.Binary(t), t.TempDir()
	want := func(n *harness.Node, reply string, args ...string) {
		t.Helper()
		if got, err := resptest.Dial(t, n.Valkey).Do(args...); err != nil || got.Text != reply {
			t.Fatalf("%q: %+v, %v; want %s", args, got, err, reply)
		}
	}
	check := func(n *harness.Node) {
		t.Helper()
		n.WaitReady()
		want(n, "kept", "FCALL", "kept", "0")
		want(n, "ERR Function not found", "FCALL", "deleted", "0")
	}
	original := harness.Start(t, harness.Options{Nodes: 1}).Leader()
	for _, name := range []string{"kept", "deleted"} {
		want(original, name, "FUNCTION", "LOAD", "#!lua name="+name+"\nredis.register_function('"+name+"', function() return '"+name+"' end)")
	}
	want(original, "OK", "FUNCTION", "DELETE", "deleted")
	original.Kill()
	original.Start()
	check(original)
	run(t, binary, nil, "backup", "create", "--allow-plaintext", dest, "--server", original.URL())
	original.Stop()
	original.Start()
	check(original)

	c := harness.New(t, harness.Options{Nodes: 2})
	n1, n2 := c.Nodes[0], c.Nodes[1]
	run(t, binary, nil, "backup", "restore", "--live", dest, "--data", n1.Data)
	n1.StartWith()
	check(n1)
	n2.StartWith("--join", n1.Peer)
	run(t, binary, nil, "cluster", "add", "n2", "--server", n1.URL())
	c.WaitInSync(c.Zones()...)
	run(t, binary, nil, "cluster", "transfer", "n2", "--server", n1.URL())
	check(n2)
}
