package e2e

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// operator runs the procedures of docs/operating.md on a cluster with TLS between its nodes, and remembers what the
// cluster has to hold.
type operator struct {
	t   *testing.T
	c   *harness.Cluster
	rnd *rand.Rand
	// members is the part of c.Nodes that is in the cluster.
	members []*harness.Node
	// intended is the number of zones that durability all requires. It is 0 while the released binary runs.
	intended  int
	published map[string]string // body by message ID
	checks    int
}

// newOperator bootstraps the first nodes of four with release 0.1.0 and publishes enough messages for a joining
// node to replay the log in several batches.
func newOperator(t *testing.T, nodes int) *operator {
	c := harness.New(t, harness.Options{Nodes: 4, Binary: harness.BinaryOfRelease(t, "0.1.0"), Args: []string{"--zone-timeout", "1m", "--wal-segment-size", "8MiB"}})
	o := &operator{t: t, c: c, rnd: harness.Rand(harness.Seed(t), "procedures"), members: slices.Clone(c.Nodes[:nodes]), published: map[string]string{}}
	token := o.run("cluster", "token", "create", "--founding")
	peers := strings.Join(strings.Split(c.Peers(), ",")[:nodes], ",")
	for _, n := range o.members {
		n.StartWith("--peers", peers, "--peer-token", token)
	}
	o.waitInSync()
	o.publish(200)
	return o
}

func (o *operator) run(args ...string) string {
	o.t.Helper()
	out, errs, code := tercet(o.t, 2*time.Minute, args...)
	if code != 0 {
		o.t.Fatalf("tercet %s exits with %d: %s%s", strings.Join(args, " "), code, out, errs)
	}
	return strings.TrimSpace(out)
}

// cluster runs a subcommand of `tercet cluster` against a running member.
func (o *operator) cluster(args ...string) string {
	o.t.Helper()
	return o.run(slices.Concat([]string{"cluster"}, args, []string{"--server", o.pick(o.c.Up()).URL()})...)
}

func (o *operator) pick(nodes []*harness.Node) *harness.Node { return nodes[o.rnd.IntN(len(nodes))] }

func (o *operator) waitInSync() {
	o.t.Helper()
	var zones []string
	for _, n := range o.members {
		zones = append(zones, n.Zone)
	}
	o.c.WaitInSync(zones...)
}

func (o *operator) publish(messages int) {
	cl := client(o.t, o.pick(o.members))
	for range messages {
		body := fmt.Sprint("message ", len(o.published))
		o.published[publish(o.t, cl, "kept", []byte(body)).ID] = body
	}
}

func (o *operator) join(n *harness.Node) {
	o.startJoining(n)
	o.waitInSync()
}

// startJoining empties the data directory of a node that has been added or replaced, and starts it with a join token.
func (o *operator) startJoining(n *harness.Node) {
	token := o.cluster("token", "create", n.ID)
	via := o.pick(o.c.Up())
	n.Wipe()
	n.Binary = via.Binary
	n.StartWith("--join", via.Peer, "--peer-token", token)
	o.members = append(o.members, n)
}

func (o *operator) leave(n *harness.Node) {
	n.Kill()
	o.members = slices.DeleteFunc(o.members, func(m *harness.Node) bool { return m == n })
}

// growTo adds nodes until a procedure has the members it needs.
func (o *operator) growTo(members int) {
	for len(o.members) < members {
		n := o.pick(slices.DeleteFunc(slices.Clone(o.c.Nodes), func(n *harness.Node) bool { return slices.Contains(o.members, n) }))
		o.cluster("add", n.ID)
		o.join(n)
		if o.intended != 0 {
			o.intended = max(o.intended, len(o.members))
		}
	}
}

func (o *operator) add() {
	if len(o.members) == len(o.c.Nodes) {
		o.remove()
	}
	o.growTo(len(o.members) + 1)
}

func (o *operator) remove() {
	o.growTo(3)
	n := o.pick(o.members)
	o.cluster("remove", n.ID)
	o.leave(n)
}

func (o *operator) replace() {
	o.growTo(3)
	n := o.pick(o.members)
	o.leave(n)
	o.waitInSync()
	o.cluster("replace", n.ID)
	o.join(n)
}

func (o *operator) recover() {
	o.recoverAlone()
	o.growTo(2)
}

// recoverAlone kills all members and recovers the cluster from one of them.
func (o *operator) recoverAlone() {
	survivor := o.pick(o.members)
	for _, n := range o.members {
		n.Kill()
	}
	o.members = []*harness.Node{survivor}
	if r := command(o.t.Context(), survivor.Binary, "cluster", "recover", "--data", survivor.Data, "--force"); r.code != 0 {
		o.t.Fatalf("recover: %+v", r)
	}
	survivor.StartWith()
	o.waitInSync()
}

func (o *operator) rotateCA() { o.cluster("authority", "rotate") }

func (o *operator) changeAddress() {
	n := o.pick(o.members)
	n.Stop()
	n.Peer = harness.FreeAddr(o.t)
	n.StartWith()
	o.waitInSync()
}

// upgrade stops all members first, as the feature level of their release requires.
func (o *operator) upgrade() {
	for _, n := range o.members {
		n.Stop()
	}
	for _, n := range o.members {
		n.Binary = harness.Binary(o.t)
		n.StartWith()
	}
	o.waitInSync()
	o.cluster("finalize")
	o.intended = len(o.members)
}

// restartAndCheck publishes some more, kills and starts all members, and checks every message on a new consumer group.
func (o *operator) restartAndCheck() {
	o.t.Helper()
	o.waitInSync()
	o.publish(10)
	for _, n := range o.members {
		n.Kill()
	}
	for _, n := range o.members {
		n.StartWith()
	}
	o.waitInSync()
	o.c.EqualHashes()
	o.checks++
	cl := client(o.t, o.pick(o.members))
	got := receiveAll(o.t, cl, "kept", fmt.Sprint("check-", o.checks))
	if len(got) != len(o.published) {
		o.t.Errorf("%d messages were published and %d received", len(o.published), len(got))
	}
	for id, body := range o.published {
		if string(got[id].Body) != body {
			o.t.Fatalf("message %s is %q, want %q", id, got[id].Body, body)
		}
	}
	if o.intended == 0 {
		return
	}
	p := cl.Publish(o.t.Context(), "all", []byte("x"), map[string]string{"Tercet-Durability": "all"})
	if len(o.members) < o.intended {
		want(o.t, fmt.Sprintf("durability all with %d of %d zones", len(o.members), o.intended), p.Answer, http.StatusTooManyRequests, "zones_unavailable")
	} else if p.Zones != o.intended {
		o.t.Errorf("durability all with %d zones: %d hold the message: %v", o.intended, p.Zones, p.Answer)
	}
}

// TestChainedProcedures runs every operator procedure in a seeded order, with a restart of all nodes after each.
func TestChainedProcedures(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	o := newOperator(t, 3)
	procedures := map[string]func(){"add": o.add, "remove": o.remove, "replace": o.replace, "recover": o.recover,
		"rotate the CA": o.rotateCA, "change an address": o.changeAddress, "upgrade": o.upgrade}
	for round := range harness.Scale(1, 4) {
		order := slices.Sorted(maps.Keys(procedures))
		o.rnd.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
		// The released binary does not survive a restart after a recovery: see TestUpgradeRepairsARecoveredCluster.
		if r, u := slices.Index(order, "recover"), slices.Index(order, "upgrade"); round == 0 && r < u {
			order[r], order[u] = order[u], order[r]
		}
		if round > 0 {
			order = slices.DeleteFunc(order, func(name string) bool { return name == "upgrade" })
		}
		for _, name := range order {
			t.Logf("%s, with %d members", name, len(o.members))
			procedures[name]()
			o.restartAndCheck()
		}
	}
}

// joinedAfterRecovery returns a recovered cluster of the released binary that a second node has joined. That node
// adopts the old cluster ID while it replays the log, and from then on the two refuse new connections. If one of
// them came too late, the join cannot complete, so the setup starts again.
func joinedAfterRecovery(t *testing.T) *operator {
	const attempts = 20
	for range attempts {
		o := newOperator(t, 1)
		o.recoverAlone()
		survivor, joining := o.members[0], o.c.Nodes[1]
		o.cluster("add", joining.ID)
		o.startJoining(joining)
		refused := false
		harness.Until(t, 30*time.Second, "the join to complete or fail", func() error {
			refused = strings.Contains(joining.Process().Log()+survivor.Process().Log(), "refused (cluster)")
			if refused {
				return nil
			}
			for _, n := range o.members {
				if s, err := n.Cluster(); err != nil || len(s.InSync) != len(o.members) {
					return errors.Join(fmt.Errorf("%s does not report both zones in sync", n.ID), err)
				}
			}
			return errors.Join(survivor.Ready(), joining.Ready())
		})
		if !refused {
			return o
		}
		t.Log("the released binary refused a connection during the join")
		survivor.Kill()
		joining.Kill()
	}
	t.Fatalf("the released binary completed none of %d joins", attempts)
	return nil
}

// TestUpgradeRepairsARecoveredCluster: a node that joined a recovered cluster under the released binary has the old
// cluster ID in its node.json, and that binary refuses to start it again.
func TestUpgradeRepairsARecoveredCluster(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	o := joinedAfterRecovery(t)
	joined := o.members[1]
	joined.Stop()
	joined.StartWith()
	if code, err := joined.Process().WaitExit(harness.Patience(30 * time.Second)); err != nil || code != exitPrecondition {
		t.Fatalf("the released binary restarts %s: exit code %d, %v", joined.ID, code, err)
	}
	o.members[0].Stop()
	for _, n := range o.members {
		n.Binary = harness.Binary(t)
		n.StartWith()
	}
	o.restartAndCheck()
}
