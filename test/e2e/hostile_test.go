package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/servertest"
	"tercet.dev/tercet/test/harness"
)

// TestHTTP2 floods the leader and a follower with frames, behind TLS. No node is harmed, and the states are one.
func TestHTTP2(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	certs := harness.NewCertificates(t, t.TempDir())
	c := harness.Start(t, harness.Options{TLS: certs})
	followers, leader := c.Followers()
	for role, n := range map[string]*harness.Node{"leader": leader, "follower": followers[0]} {
		t.Run(role, func(t *testing.T) { servertest.HTTP2(t, servertest.Target{URL: n.URL(), TLS: certs.Client}) })
	}
	for _, n := range c.Nodes {
		if !n.Process().Alive() {
			t.Errorf("%s has ended", n.ID)
		}
	}
	c.WaitInSync(c.Zones()...)
	c.EqualHashes()
}

// TestSlowClients: 500 clients that take their time, 5000 in a campaign, and others beside them, who are all served. What it
// costs those is logged.
func TestSlowClients(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	n := harness.Scale(500, 5000)
	c := harness.Shared(t)
	followers, leader := c.Followers()
	for role, node := range map[string]*harness.Node{"leader": leader, "follower": followers[0]} {
		t.Run(role, func(t *testing.T) {
			cl := client(t, node)
			// sends returns how long half of them took at most, and all but one of a hundred.
			sends := func() (p50, p99 time.Duration) {
				t.Helper()
				took := make([]time.Duration, harness.Scale(150, 3000))
				for i := range took {
					since := time.Now()
					publish(t, cl, "beside", []byte("x"))
					took[i] = time.Since(since)
				}
				slices.Sort(took)
				return took[len(took)/2], took[len(took)*99/100]
			}
			alone50, alone99 := sends()
			leave := servertest.Crowd(t, servertest.Target{URL: node.URL()}, n)
			with50, with99 := sends()
			if open := gauge(t, node, "tercet_http_connections"); open < n/2 {
				t.Errorf("%d connections are open, want those of %d slow clients: this shows nothing", open, n)
			}
			leave()
			t.Logf("a send beside %d slow clients: p50 %v, p99 %v; alone %v, %v", n, with50, with99, alone50, alone99)
			nothingHeld(t, node)
		})
	}
	c.EqualHashes()
}

// nothingHeld waits until the node holds nothing for any client.
func nothingHeld(t *testing.T, n *harness.Node) {
	t.Helper()
	harness.Until(t, time.Minute, "the node to hold nothing for clients", func() error {
		if held := gauge(t, n, "tercet_http_inflight_bytes"); held != 0 {
			return fmt.Errorf("%d bytes are held", held)
		}
		return nil
	})
}

// gauge reads one of a node's figures.
func gauge(t *testing.T, n *harness.Node, name string) int {
	t.Helper()
	text, err := n.Metrics()
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(text) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			var f float64
			if _, err := fmt.Sscan(value, &f); err != nil {
				t.Fatalf("%s: %v", line, err)
			}
			return int(f)
		}
	}
	t.Fatalf("%s has no figure %s", n.ID, name)
	return 0
}
