//go:build integration

package compat

import (
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// Lowering the limit takes a log entry for every 25,000 retries, so the cleanup outlasts a short timeout.
func TestCleanupLosesNoWriteAndEmptiesNoRead(t *testing.T) {
	t.Parallel()
	cluster := harness.Start(t, harness.Options{Args: []string{"--emulate-sync", "100ms"}})
	followers, leader := cluster.Followers()
	do := func(c *resptest.Conn, args ...string) resptest.Reply {
		r, err := c.Do(args...)
		if err != nil || r.Kind == '-' {
			t.Errorf("%s: %s %v", args[0], r.Text, err)
		}
		return r
	}
	admin := resptest.Dial(t, leader.Valkey)
	do(admin, "XGROUP", "CREATE", "s", "g", "0", "MKSTREAM")
	const retries, batch = 300_000, 5000
	for range (retries + batch) / batch {
		if err := admin.Send([]byte(strings.Repeat(string(resptest.Encode("XADD", "s", "*", "f", "v")), batch))); err != nil {
			t.Fatal(err)
		}
		for range batch {
			if r, err := resptest.Read(admin.In); err != nil || r.Kind == '-' {
				t.Fatal(r.Text, err)
			}
		}
	}
	read := func(consumer, count string) (ids []string) {
		for _, entry := range do(admin, "XREADGROUP", "GROUP", "g", consumer, "COUNT", count, "STREAMS", "s", ">").Items[0].Items[1].Items {
			ids = append(ids, entry.Items[0].Text)
		}
		return ids
	}
	for range retries / 20_000 {
		do(admin, append([]string{"XNACK", "s", "g", "FAIL", "IDS", "20000"}, read("failing", "20000")...)...)
	}
	var acks []byte
	for _, id := range read("leaving", "20") {
		acks = append(acks, resptest.Encode("XACK", "s", "g", id)...)
	}

	do(admin, "TERCET", "SETGROUP", "s", "g", "MAXDELIVERIES", "1")
	leaving := resptest.Dial(t, leader.Valkey)
	if err := leaving.Send(acks); err != nil {
		t.Fatal(err)
	}
	leaving.Close()
	var readers sync.WaitGroup
	for _, n := range []*harness.Node{leader, followers[0]} {
		valkey, client := resptest.Dial(t, n.Valkey), n.NewClient()
		t.Cleanup(client.Close)
		readers.Go(func() {
			if do(valkey, "XREADGROUP", "GROUP", "g", n.ID, "COUNT", "1", "BLOCK", "100", "STREAMS", "s", ">").Null {
				t.Errorf("XREADGROUP at %s returned null", n.ID)
			}
		})
		readers.Go(func() {
			poll := harness.Receive{Topic: "s", Group: "g", Max: 1, Visibility: time.Minute, Wait: time.Second}
			if _, a := client.Receive(t.Context(), poll); a.Status != http.StatusOK {
				t.Errorf("the long poll at %s got %v", n.ID, a)
			}
		})
	}
	readers.Wait()
	testenv.Eventually(t, "the acknowledgements of the closed connection", func() bool {
		return len(do(admin, "XPENDING", "s", "g", "-", "+", "20", "leaving").Items) == 0
	})
}
