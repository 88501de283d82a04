//go:build integration

package frameworks

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"tercet.dev/tercet/test/harness"
)

func TestDiscoveryWithoutALogin(t *testing.T) {
	ports := map[string]string{"n1": harness.FreeAddr(t), "n2": harness.FreeAddr(t), "n3": harness.FreeAddr(t)}
	c := harness.Start(t, harness.Options{
		Args:     []string{"--valkey-acl", manualUsers(t), "--valkey-sentinel-anonymous"},
		NodeArgs: func(id string) []string { return []string{"--valkey-sentinel", ports[id]} },
	})
	write := func() string {
		const script = `import redis, sys
sentinel = redis.Sentinel([node.split(":") for node in sys.argv[1:]], socket_timeout=2)
print("stored:", sentinel.master_for("mymaster", password="SECRET").set("k", "v"))`
		out, _ := exec.Command(python, "-c", script, ports["n1"], ports["n2"], ports["n3"]).CombinedOutput()
		return string(out)
	}
	awaitText(t, "stored: True", write)
	followers, leader := c.Followers()
	if reply := ask(leader.Valkey, "GET", "k"); !strings.Contains(reply, "NOAUTH") {
		t.Errorf("the Valkey port replies %q", reply)
	}
	events := harness.StartProcess(t, filepath.Join(t.TempDir(), "log"), "", nil,
		"redis-cli", "-u", "redis://"+ports[followers[0].ID], "--csv", "SUBSCRIBE", "+switch-master")
	awaitText(t, `"subscribe"`, events.Log)
	leader.Kill()
	awaitText(t, `"message","+switch-master","mymaster `, events.Log)
	awaitText(t, "stored: True", write)
}
