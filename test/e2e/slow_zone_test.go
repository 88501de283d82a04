package e2e

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/test/harness"
	"tercet.dev/tercet/test/workload"
)

// pushEverywhere keeps a Valkey client pushing at each node until stop is called. No command may fail.
func pushEverywhere(t *testing.T, c *harness.Cluster) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	for _, n := range c.Nodes {
		v := resptest.Dial(t, n.Valkey)
		clients.Go(func() {
			for length := 1; ctx.Err() == nil; length++ {
				if reply, err := v.Do("LPUSH", n.ID, "x"); err != nil || reply.Text != fmt.Sprint(length) {
					t.Errorf("push %d at %s: %v, %v", length, n.ID, reply, err)
					return
				}
			}
		})
	}
	stop = func() { cancel(); clients.Wait() }
	t.Cleanup(stop)
	return stop
}

// says waits until a command's output has all the texts.
func says(t *testing.T, n *harness.Node, command string, texts ...string) {
	t.Helper()
	harness.Until(t, time.Minute, command, func() error {
		out, _, _ := tercet(t, time.Minute, append(strings.Fields(command), "--server", n.URL())...)
		if slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(out, text) }) {
			return fmt.Errorf("want %q in:\n%s", texts, out)
		}
		return nil
	})
}

// notInSync checks the cause with which a node fails /readyz?insync.
func notInSync(t *testing.T, n *harness.Node, header, text string) error {
	t.Helper()
	response, err := http.Get(n.URL() + "/readyz?insync")
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if got := response.Header.Get(server.HeaderNotInSync); got != header || response.StatusCode != http.StatusServiceUnavailable || !strings.Contains(string(body), text) {
		return fmt.Errorf("%s with the cause %q: %s", response.Status, got, body)
	}
	return err
}

func TestSlowZone(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	for _, role := range []string{"follower", "leader"} {
		t.Run(role, func(t *testing.T) {
			beside(t)
			c := harness.Start(t, harness.Options{SlowDisks: true})
			followers, slow := c.Followers()
			if role == "follower" {
				slow = followers[0]
			}
			load, stopPushing := workload.Start(t, c, workload.Options{Timeout: time.Minute}), pushEverywhere(t, c)
			load.WaitPublished(100)
			slow.SetSyncDelay(300 * time.Millisecond)
			others := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *harness.Node) bool { return n == slow })
			c.WaitInSync(others[0].Zone, others[1].Zone)
			load.WaitPublished(1000)
			for _, n := range c.Nodes {
				says(t, n, "cluster status", slow.ID+" has a slow disk: a sync takes 3")
				if p := publishWith(t, client(t, n), "all", []byte("x"), map[string]string{"Tercet-Durability": "all"}); p.Zones != 3 {
					t.Errorf("durability all through %s: %d zones", n.ID, p.Zones)
				}
				v := resptest.Dial(t, n.Valkey)
				if _, err := v.Do("SET", "k", "v"); err != nil {
					t.Fatal(err)
				}
				if reply, err := v.Do("WAIT", "2", "0"); err != nil || reply.Text != "2" {
					t.Errorf("WAIT at %s: %v, %v", n.ID, reply, err)
				}
			}
			harness.Until(t, time.Minute, "the cause in the readiness probe", func() error { return notInSync(t, slow, server.NotInSyncSlowDisk, "has a slow disk") })
			says(t, others[0], "doctor", "only 2 of 3 zones", slow.ID+" has a slow disk")
			stopPushing()
			if _, report := load.Finish(); report.PublishNo+report.PublishUnknown > 0 {
				t.Errorf("publishes have failed: %v", report)
			}

			for _, n := range others {
				n.Kill()
				publish(t, client(t, slow), "t", []byte("x"))
				c.WaitInSync(slices.DeleteFunc(c.Zones(), func(zone string) bool { return zone == n.Zone })...)
				n.Start()
				load := workload.Start(t, c, workload.Options{Topic: "without-" + n.ID, Timeout: time.Minute})
				c.WaitInSync(others[0].Zone, others[1].Zone)
				load.Finish()
			}

			slow.SetSyncDelay(0) // on an idle cluster
			says(t, slow, "cluster status", slow.ID+" had a slow disk")
			if err := notInSync(t, slow, "", "had a slow disk"); err != nil {
				t.Error(err)
			}
			says(t, slow, "cluster status", "in sync: a, b, c")
			c.EqualHashes()
		})
	}
}

// A zone that stays in the in-sync set is named while writes wait for it, and not afterwards.
func TestDoctorNamesTheZoneThatWritesWaitFor(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	c := harness.Start(t, harness.Options{SlowDisks: true, Args: []string{"--slow-disk-margin", "0"}})
	followers, leader := c.Followers()
	pushEverywhere(t, c)
	for _, n := range []*harness.Node{followers[0], leader} {
		n.SetSyncDelay(200 * time.Millisecond)
		says(t, leader, "doctor", "writes wait for "+n.ID, "a sync on "+n.ID+" takes 2", "stopping the node helps", "zones in sync: a, b, c")
		n.SetSyncDelay(0)
		says(t, leader, "doctor", "no zone holds up the others", "a sync takes at most")
	}
}
