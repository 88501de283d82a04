package compat

import (
	"fmt"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestRequestsToAllNodesInMixedCluster: a node of an older release adds nothing to a request that covers all nodes, does not take it for a
// published message, and can be the master that Sentinel names.
func TestRequestsToAllNodesInMixedCluster(t *testing.T) {
	testenv.Integration(t)
	for _, release := range harness.Scale([]string{"0.2.0"}, []string{"0.2.0", "0.1.0"}) {
		t.Run(release, func(t *testing.T) {
			c := harness.Start(t, harness.Options{Binary: harness.BinaryOfRelease(t, release)})
			upgraded, old := c.Followers()
			for _, n := range upgraded {
				n.Stop()
				n.Binary = harness.Binary(t)
				n.Start()
				c.WaitInSync(c.Zones()...)
			}
			var subscribers []*conn
			for _, n := range []*harness.Node{old, upgraded[0], upgraded[1]} {
				sub := dial(t, n.Valkey)
				sub.must(t, "CLIENT SETNAME worker")
				sub.must(t, "PSUBSCRIBE *")
				sub.must(t, "PING")
				subscribers = append(subscribers, sub)
			}
			admin := dial(t, upgraded[0].Valkey)
			harness.Until(t, patience, "the upgraded nodes' clients", func() error {
				return wantReply(admin.must(t, "CLIENT LIST TYPE pubsub"), " name=worker ", 2)
			})
			for line, want := range map[string]string{"PUBSUB NUMPAT": "1", "CLIENT KILL TYPE replica": "0", "ACL SETUSER app on": "OK"} {
				if got := settled(t, upgraded[1].Valkey, line); got != want {
					t.Errorf("%s: %s", line, got)
				}
			}
			if got, _ := admin.do("ACL SETUSER app +select|0"); !strings.Contains(got, "feature level 4") {
				t.Errorf("a rule that the old node cannot parse: %s", got)
			}
			dial(t, upgraded[0].Valkey).must(t, "MONITOR")
			harness.Until(t, patience, "the leader to be the master", func() error {
				return wantReply(admin.must(t, "SENTINEL GET-MASTER-ADDR-BY-NAME jobs"), strings.Replace(c.Leader().Valkey, ":", " ", 1), 1)
			})
			admin.must(t, "PUBLISH news first")
			if got, err := subscribers[0].reply(); got != "[pmessage * news first]" {
				t.Errorf("the old node's subscriber got %s, %v", got, err)
			}

			// A node that was never asked about the name announces the change under it.
			leader, listener := c.Leader(), subscribers[2]
			if leader == upgraded[1] {
				listener = subscribers[1]
			}
			leader.Kill()
			want := "[pmessage * +switch-master jobs " + strings.Replace(leader.Valkey, ":", " ", 1) + " "
			for got, err := listener.reply(); !strings.HasPrefix(got, want); got, err = listener.reply() {
				if err != nil {
					t.Fatalf("waiting for %s: %v", want, err)
				}
			}
		})
	}
}

func wantReply(got, part string, times int) error {
	if strings.Count(got, part) != times {
		return fmt.Errorf("want %q %d times in %q", part, times, got)
	}
	return nil
}
