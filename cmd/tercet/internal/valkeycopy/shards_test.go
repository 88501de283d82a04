package valkeycopy

import (
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

func TestCopyFailsUnlessItReadsAllSlots(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	cluster, to := startShards(t, "0 5000", "5001 10000", "10001 16383"), startValkey(t)
	for i := range 300 {
		cluster.run(fmt.Sprint("SET k", i, " v"))
	}
	for _, node := range cluster.nodes {
		node.run("CONFIG SET cluster-require-full-coverage no",
			"ACL SETUSER copy on >secret ~k* +@read +@connection +cluster|slots +cluster|shards")
	}
	cluster.target.Username, cluster.target.Password = "copy", "secret"
	expect(t, copyKeys(t, cluster, to, Options{Match: "k*"}), "copied 300, deleted 0, keys 300, missing 0, different 0, extra 0")
	refused := func(from *server, want string) {
		t.Helper()
		report, err := Run(t.Context(), Options{From: from.target, To: to.target, Match: "k*"})
		if report.Equal || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("equal %v with %d keys: %v, want %s", report.Equal, report.Keys, err, want)
		}
	}
	a, b, c := cluster.nodes[0], cluster.nodes[1], cluster.nodes[2]
	refused(a, "--upstream-mode single")

	a.run("CLUSTER SETSLOT 7 MIGRATING " + b.do("CLUSTER", "MYID"))
	refused(cluster, "ASK 7")
	a.run("CLUSTER SETSLOT 7 STABLE")

	c.process.Signal(syscall.SIGSTOP)
	a.run("CONFIG SET cluster-node-timeout 1000")
	b.run("CONFIG SET cluster-node-timeout 1000")
	until(t, "the failure", func() bool { return strings.Contains(a.do("CLUSTER", "NODES"), "master,fail ") })
	refused(cluster, "cannot read all 16,384 slots")
}

func TestComparisonFindsKeysThatMoveToAScannedShard(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	cluster, to := startShards(t, "0 5000", "5001 10000", "10001 16383"), startValkey(t)
	keys := []string{"b", "c", "a"} // one in each shard
	first, last := 0, 0
	for i, node := range cluster.nodes {
		node.run("SET " + keys[i] + " v")
		if node.target.Addr < cluster.nodes[first].target.Addr {
			first = i
		} else if node.target.Addr > cluster.nodes[last].target.Addr {
			last = i
		}
	}
	move := sync.OnceFunc(func() {
		from, to := cluster.nodes[last], cluster.nodes[first]
		slot, id := "CLUSTER SETSLOT "+from.do("CLUSTER", "KEYSLOT", keys[last]), to.do("CLUSTER", "MYID")
		to.run(slot + " IMPORTING " + from.do("CLUSTER", "MYID"))
		from.run(slot+" MIGRATING "+id, "MIGRATE "+strings.Replace(to.target.Addr, ":", " ", 1)+" "+keys[last]+" 0 60000")
		to.run(slot + " NODE " + id)
		from.run(slot + " NODE " + id)
	})
	report := copyKeys(t, cluster, to, Options{VerifyOnly: true, Progress: func(Progress) { move() }})
	expect(t, report, "copied 0, deleted 0, keys 3, missing 3, different 0, extra 0")
}
