//go:build !portable

package e2e

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

//tier:processes
func TestLogReaderCannotStopTheCluster(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	pipes := map[string]*harness.LogPipe{}
	c := harness.New(t, harness.Options{Wrap: func(id string) []string { return pipes[id].Wrap() }})
	for _, n := range c.Nodes {
		pipes[n.ID] = harness.NewLogPipe(n)
		n.Start()
	}
	c.WaitInSync(c.Zones()...)
	followers, leader := c.Followers()
	follower, client := followers[0], leader.NewClient()
	defer client.Close()
	create := func(topic string) {
		t.Helper()
		testenv.Eventually(t, "the topic "+topic, func() bool {
			return client.Do(t.Context(), "PUT", "/v1/topics/"+topic, nil, strings.NewReader("{}")).Outcome == harness.OK
		})
	}
	resume := func(n *harness.Node, want string) {
		t.Helper()
		pipes[n.ID].Resume()
		testenv.Eventually(t, want+" in the log", func() bool { return regexp.MustCompile(want).MatchString(n.Process().Log()) })
	}

	for _, pipe := range pipes {
		pipe.Block()
	}
	follower.Kill()
	create("audited")
	follower.Start()
	c.WaitInSync(c.Zones()...)
	resume(leader, "audit: .*audited")

	follower.Kill()
	follower.StartWith("--http", leader.HTTP)
	if code, err := follower.Process().WaitExit(30 * time.Second); code != 4 {
		t.Fatalf("a node that cannot start exits with %d, %v", code, err)
	}
	resume(follower, "tercet: .*address already in use")

	pipes[leader.ID].Close()
	testenv.Eventually(t, "a count of the dropped audit line", func() bool {
		create("unaudited")
		metrics, _ := leader.Metrics()
		return regexp.MustCompile(`tercet_log_lines_dropped_total{kind="audit"} [1-9]`).MatchString(metrics)
	})
	followers[1].Stop()
}

func TestJSONLogFields(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{Args: []string{"--log-format", "json"}})
	leader := c.Leader()
	leader.Kill()
	c.Leader()
	leader.Start()
	c.WaitInSync(c.Zones()...)
	var durability, mode, member bool
	for _, n := range c.Nodes {
		n.Kill()
		for line := range strings.Lines(n.Process().Log()) {
			var f struct{ Node, Member, Durability, Mode string }
			if err := json.Unmarshal([]byte(line), &f); err != nil || f.Node != n.ID {
				t.Fatalf("%s logged %s%v", n.ID, line, err)
			}
			durability, mode, member = durability || f.Durability == "in-sync", mode || f.Mode != "", member || f.Member != ""
		}
	}
	if !durability || !mode || !member {
		t.Errorf("seen: durability %v, mode %v, member %v", durability, mode, member)
	}
}
