//go:build integration

package frameworks

import (
	"net"
	"path/filepath"
	"strings"
	"testing"

	"tercet.dev/tercet/test/harness"
)

// TestFollowerPubSubIsAReplicas compares a follower in cluster mode with the replica of a Valkey cluster. Counts of recipients differ:
// Valkey's are those of one node.
func TestFollowerPubSubIsAReplicas(t *testing.T) {
	start := func() (address, bus string) {
		_, bus, _ = net.SplitHostPort(harness.FreeAddr(t))
		return startValkey(t, "--cluster-enabled", "yes", "--cluster-port", bus, "--repl-diskless-sync-delay", "0"), bus
	}
	primary, bus := start()
	replica, _ := start()
	host, port, _ := net.SplitHostPort(primary)
	ask(primary, "CLUSTER", "ADDSLOTSRANGE", "0", "16383")
	ask(replica, "CLUSTER", "MEET", host, port, bus)
	awaitText(t, "OK", func() string { return ask(replica, "CLUSTER", "REPLICATE", ask(primary, "CLUSTER", "MYID")) })
	awaitInfo(t, replica, "master_link_status:up")
	for _, address := range []string{primary, replica} {
		awaitText(t, "cluster_state:ok", func() string { return ask(address, "CLUSTER", "INFO") })
	}

	transcript := func(primary, replica string) (all string) {
		for _, commands := range [][2]string{{"SUBSCRIBE", "PUBLISH"}, {"PSUBSCRIBE", "PUBLISH"}, {"SSUBSCRIBE", "SPUBLISH"}} {
			subscribe, publish := commands[0], commands[1]
			p := harness.StartProcess(t, filepath.Join(t.TempDir(), "log"), "", nil, "redis-cli", "-u", url(replica, 0), "--csv", subscribe, "c")
			awaitText(t, strings.ToLower(subscribe), p.Log)
			ask(primary, publish, "c", "from the primary")
			awaitText(t, "from the primary", p.Log)
			ask(replica, publish, "c", "from the replica")
			awaitText(t, "from the replica", p.Log)
			ask(primary, "EVAL", "redis.call(ARGV[1], 'c', 'from a script')", "1", "c", publish)
			awaitText(t, "from a script", p.Log)
			all += p.Log() + ask(replica, strings.Replace(subscribe, "SUB", "UNSUB", 1), "c") + "\n"
		}
		return all
	}
	want := transcript(primary, replica)
	followers, leader := harness.Start(t, harness.Options{Args: []string{"--valkey-mode", "cluster"}}).Followers()
	if got := transcript(leader.Valkey, followers[0].Valkey); got != want {
		t.Errorf("Tercet:\n%s\nValkey:\n%s", got, want)
	}
}
