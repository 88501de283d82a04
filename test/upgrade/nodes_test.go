package upgrade

import (
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/test/harness"
)

// reservePeers returns three fixed addresses for nodes whose stored data names them. They are below the range of
// package freeport, and reserved in its way, by a UDP socket. Concurrent tests therefore take turns.
func reservePeers(t *testing.T, firstPort int) (peers [3]string) {
	for i := range peers {
		peers[i] = fmt.Sprint("127.0.0.1:", firstPort+i)
	}
	harness.Until(t, 2*time.Minute, "the fixed ports", func() error {
		reservation, err := net.ListenPacket("udp", peers[0])
		if err == nil {
			t.Cleanup(func() { reservation.Close() })
		}
		return err
	})
	return peers
}

// startAs starts stopped nodes with a binary.
func startAs(binary string, nodes ...*harness.Node) {
	for _, n := range nodes {
		n.Binary = binary
		n.Start()
	}
}

func killAll(c *harness.Cluster) {
	for _, n := range c.Nodes {
		n.Kill()
	}
}

// lead makes a node the leader.
func lead(t *testing.T, c *harness.Cluster, n *harness.Node) {
	t.Helper()
	if c.Leader() != n {
		connect(t, n).cli("cluster transfer " + n.ID)
	}
	c.WaitInSync(c.Zones()...)
}

// startJoining starts a node with an empty directory that asks a member for admission.
func startJoining(member *session, n *harness.Node) {
	token := strings.TrimSpace(string(member.cli("cluster token create " + n.ID)))
	n.StartWith("--join", member.node.Peer, "--peer-token", token)
}

// runBackup runs `tercet backup` of any release, with the flag choice if that has it.
func runBackup(t *testing.T, binary, command, choice string, args ...string) {
	t.Helper()
	if strings.Contains(string(run(t, binary, nil, "backup", command, "--help")), choice) {
		args = append(args, choice)
	}
	run(t, binary, []string{"TERCET_TOKEN=" + adminToken}, append([]string{"backup", command}, args...)...)
}

// restoreCluster restores the release's backup with a binary, and adds two nodes of that binary. The first node has no
// log from before the backup, so every node that joins gets a snapshot.
func (r release) restoreCluster(t *testing.T, binary string) *harness.Cluster {
	t.Helper()
	backups := t.TempDir()
	if err := extract(r.file(backupFile), backups); err != nil {
		t.Fatal(err)
	}
	opts := options(3, binary)
	opts.SlowDisks = true
	c := harness.New(t, opts)
	restored := c.Nodes[0]
	runBackup(t, binary, "restore", "--live", backups, "--data", restored.Data)
	restored.StartWith()
	restored.WaitReady()
	s := connect(t, restored)
	defer s.close()
	for _, n := range c.Nodes[1:] {
		startJoining(s, n)
	}
	for _, n := range c.Nodes[1:] {
		s.cli("cluster add " + n.ID)
	}
	c.WaitInSync(c.Zones()...)
	return c
}

// expectLevel waits until all running nodes are at a feature level, by their status and by their logs, which
// `tercet restart` reads.
func expectLevel(t *testing.T, c *harness.Cluster, want int) {
	t.Helper()
	for _, n := range c.Up() {
		s := connect(t, n)
		harness.Until(t, 10*time.Second, fmt.Sprintf("%s to be at feature level %d", n.ID, want), func() error {
			logged, err := raft.PeekLevel(n.Data)
			if shown := featureLevel(s); err == nil && (shown != want || int(logged) != want) {
				return fmt.Errorf("it shows %d, and its log has %d", shown, logged)
			}
			return err
		})
		s.close()
	}
}

// holdAtRaise keeps a node from syncing its log once that has the raise to feature.Oldest.
func holdAtRaise(n *harness.Node) *harness.SyncHold {
	return n.HoldSyncs(func() bool {
		level, err := raft.PeekLevel(n.Data)
		return err == nil && level >= feature.Oldest
	})
}

// A logTail is what a node logs from some moment on.
type logTail struct {
	node *harness.Node
	from int
}

func followLog(n *harness.Node) logTail {
	if n.Process() == nil {
		return logTail{node: n}
	}
	return logTail{n, len(n.Process().Log())}
}

func (l logTail) has(text string) bool {
	return strings.Contains(l.node.Process().Log()[l.from:], text)
}

func (l logTail) await(t *testing.T, text string) {
	t.Helper()
	harness.Until(t, 20*time.Second, l.node.ID+"'s log", func() error {
		if !l.has(text) {
			return fmt.Errorf("it lacks %q", text)
		}
		return nil
	})
}

// expectExit waits until a node fails, with a text in its error or hint.
func expectExit(t *testing.T, n *harness.Node, text string) {
	t.Helper()
	code, err := n.Process().WaitExit(20 * time.Second)
	lines := strings.Split(strings.TrimSpace(n.Process().Log()), "\n")
	last := strings.Join(lines[max(len(lines)-2, 0):], "\n")
	if err != nil || code <= 0 || !strings.Contains(last, text) {
		t.Fatalf("%s: exit code %d (%v), want a failure with %q:\n%s", n.ID, code, err, text, last)
	}
}
