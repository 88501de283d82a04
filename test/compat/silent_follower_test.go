package compat

import (
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestPopsPassASilentFollower keeps a frozen follower in the in-sync set, so that only a pop gets a reply.
//
//tier:processes
func TestPopsPassASilentFollower(t *testing.T) {
	testenv.Integration(t)
	c := harness.Start(t, harness.Options{Args: []string{"--zone-timeout", "10m"}})
	followers, leader := c.Followers()
	dial(t, leader.Valkey).must(t, "RPUSH jobs a b c d")
	followers[0].Pause()
	defer followers[0].Resume()
	for i, node := range []*harness.Node{leader, followers[1]} {
		dial(t, node.Valkey).send("RPUSH other job") // a pop does not wait behind another client's write
		worker := dial(t, node.Valkey)
		for j, pop := range []string{"LPOP jobs", "BLPOP jobs 0"} {
			want := [][]string{{"a", "[jobs b]"}, {"c", "[jobs d]"}}[i][j]
			worker.send(pop)
			if got, err := worker.reply(); got != want {
				t.Fatalf("%s at %s: %s, %v; want %s", pop, node.ID, got, err, want)
			}
			worker.send("WAIT 2 100")
			if got, err := worker.reply(); got != "1" {
				t.Errorf("WAIT after %s at %s: %s, %v", pop, node.ID, got, err)
			}
		}
	}
}
