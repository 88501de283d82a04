//go:build integration

package frameworks

import (
	"os/exec"
	"testing"

	"tercet.dev/tercet/test/harness"
)

// The node that is asked has no Sentinel port itself.
func TestNoPushGoesToASentinelPort(t *testing.T) {
	sentinels := map[string]string{"n2": harness.FreeAddr(t), "n3": harness.FreeAddr(t)}
	c := harness.Start(t, harness.Options{
		Args: []string{"--push-allow", "127.0.0.0/8"},
		NodeArgs: func(id string) []string {
			if id == "n1" {
				return nil
			}
			return []string{"--valkey-sentinel", sentinels[id]}
		},
	})
	for id, address := range sentinels {
		body := `{"topic":"empty","consumerGroup":"` + id + `","url":"http://` + address + `"}`
		awaitText(t, "a node of this cluster", func() string {
			reply, _ := exec.Command("curl", "-sS", "--json", body, c.Nodes[0].URL()+"/v1/subscriptions").CombinedOutput()
			return string(reply)
		})
	}
}
