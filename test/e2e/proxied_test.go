package e2e

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestDrainGraceServesNewConnections acts as a load balancer that has not noticed the 503 yet.
//
//tier:processes
func TestDrainGraceServesNewConnections(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{Args: []string{"--drain-grace", "1h"}})
	followers, leader := c.Followers()
	for _, n := range []*harness.Node{leader, followers[0]} { // the second is needed for the majority
		n.Process().Signal(syscall.SIGTERM)
		testenv.Eventually(t, "/readyz to fail", func() bool { return n.Ready() != nil })
		if code, err := n.Process().WaitExit(200 * time.Millisecond); err == nil {
			t.Fatalf("%s exited with %d during the grace", n.ID, code)
		}
		client := n.NewClient()
		defer client.Close()
		testenv.Eventually(t, "writes on both ports", func() bool {
			reply, err := resptest.Dial(t, n.Valkey).Do("SET", "k", "v")
			return err == nil && reply.Kind == '+' && client.Publish(t.Context(), "orders", []byte("x"), nil).Outcome == harness.OK
		})
		n.Kill()
	}
}

func TestKilledLeaderBehindAProxy(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	network := harness.NewNetwork(t)
	c := network.NewCluster("", harness.Options{})
	for _, n := range c.Nodes {
		network.Start(n)
	}
	c.WaitInSync(c.Zones()...)
	followers, leader := c.Followers()
	client := followers[0].NewClient()
	defer client.Close()
	publish := func() bool { return client.Publish(t.Context(), "orders", []byte("x"), nil).Outcome == harness.OK }
	testenv.Eventually(t, "a publish", publish)
	logged, start := len(followers[0].Process().Log()), time.Now()
	leader.Kill() // its proxy keeps accepting
	testenv.Eventually(t, "a publish", publish)
	t.Logf("published %v after the kill", time.Since(start).Round(time.Millisecond))
	testenv.Eventually(t, "the leader to count as dead", func() bool {
		return strings.Contains(followers[0].Process().Log()[logged:], "port refused")
	})
}
