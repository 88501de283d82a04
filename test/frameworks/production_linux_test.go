//go:build integration && !portable

package frameworks

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/sys/slowdisk"
	"tercet.dev/tercet/test/harness"
)

// production is a cluster from the five commands of docs/production.md. Its hosts are loopback addresses in a network namespace.
type production struct {
	*namespace
	dir   string
	env   []string
	hosts map[string]*host
}

type host struct {
	*harness.Process
	id, address string
	// command is what `tercet setup` has printed to start the node.
	command string
}

func startProduction(t *testing.T) *production {
	p := &production{namespace: newNamespace(t), dir: t.TempDir(), hosts: map[string]*host{}}
	bin := t.TempDir()
	if err := os.Symlink(harness.Binary(t), filepath.Join(bin, "tercet")); err != nil {
		t.Fatal(err)
	}
	p.env = []string{"XDG_CONFIG_HOME=" + p.dir, "PATH=" + bin + ":" + os.Getenv("PATH")}
	const subnet = "127.0.1."
	p.run(fmt.Sprintf("tercet cluster init prod %[1]s1 %[1]s2 %[1]s3 --valkey", subnet))
	for _, number := range []string{"1", "2", "3"} {
		h := &host{id: "n" + number, address: subnet + number}
		var setup struct{ Start string }
		p.decode(fmt.Sprintf("tercet setup --dir %[1]s -o json < prod/%[1]s.bundle", h.id), &setup)
		h.command, p.hosts[h.id] = setup.Start, h
		p.start(h)
	}
	t.Cleanup(func() {
		for _, h := range p.hosts {
			if log := h.Log(); t.Failed() {
				t.Logf("%s:\n%s", h.id, log[max(len(log)-2000, 0):])
			}
		}
	})
	p.awaitNodes()
	return p
}

// run returns what a shell script prints on the operator's machine.
func (p *production) run(script string) string {
	p.t.Helper()
	log := filepath.Join(p.t.TempDir(), "log")
	sh := harness.StartProcess(p.t, log, p.dir, p.env, p.command("sh", "-ec", "exec >stdout\n"+script)...)
	code, err := sh.WaitExit(20 * time.Second)
	text, _ := os.ReadFile(filepath.Join(p.dir, "stdout"))
	if code != 0 || err != nil {
		p.t.Fatalf("%s: exit code %d, %v\n%s%s", script, code, err, text, sh.Log())
	}
	return string(text)
}

func (p *production) decode(script string, into any) {
	p.t.Helper()
	if err := json.Unmarshal([]byte(p.run(script)), into); err != nil {
		p.t.Fatalf("%s: %v", script, err)
	}
}

func (p *production) start(h *host) {
	argv := []string{"sh", "-c", "exec " + h.command}
	if os.Geteuid() == 0 {
		argv = append([]string{"setpriv", "--keep-groups", "--regid", h.group()}, argv...)
	}
	env := []string{slowdisk.Variable + "=" + p.syncDelayFile(h)}
	h.Process = harness.StartProcess(p.t, filepath.Join(p.dir, h.id+".log"), p.dir, env, p.command(argv...)...)
}

// group is the ID of a group that has only this node. It tells its connections from the others', which all come from 127.0.0.1.
func (h *host) group() string { return "6000" + strings.TrimPrefix(h.id, "n") }

// cutOff drops a node's traffic with the other nodes, while its clients still reach it. It needs root.
func (p *production) cutOff(h *host) (heal func()) {
	return p.filter(fmt.Sprintf(`chain out { type filter hook output priority 0; meta skgid %s tcp dport 7400 meta mark set 1; };
		chain in { type filter hook input priority 0; meta mark 1 drop; ip daddr %s tcp dport 7400 drop; ip saddr %[2]s tcp sport 7400 drop; };`,
		h.group(), h.address))
}

func (p *production) syncDelayFile(h *host) string { return filepath.Join(p.dir, h.id+".sync-delay") }

// slowDown makes each sync of a node's log take 200 ms.
func (p *production) slowDown(h *host) (heal func()) {
	set := func(delay time.Duration) {
		if err := slowdisk.Set(p.syncDelayFile(h), delay); err != nil {
			p.t.Fatal(err)
		}
	}
	set(200 * time.Millisecond)
	return func() { set(0) }
}

// freeze stops a node's process. Its host still accepts connections.
func (p *production) freeze(h *host) (heal func()) {
	h.Signal(syscall.SIGSTOP)
	return func() { h.Signal(syscall.SIGCONT) }
}

// silence makes a node look like one whose host has lost its power.
func (p *production) silence(h *host) (heal func()) {
	thaw, reconnect := p.freeze(h), p.drop(h.address)
	return func() {
		reconnect()
		thaw()
	}
}

// survive is ledgers.survive, after which it heals the fault.
func (p *production) survive(all ledgers, fault string, inject func(*host) (heal func()), victim *host) map[string][]string {
	var heal func()
	failures := all.survive(fault, func() { heal = inject(victim) })
	heal()
	p.awaitNodes()
	return failures
}

// awaitNodes runs the last of the five commands, which can be repeated. It returns once all nodes are in sync.
func (p *production) awaitNodes() { p.run("tercet cluster finish prod") }

// byRole returns the leader, and then the followers.
func (p *production) byRole() []*host {
	var status harness.ClusterStatus
	p.decode("tercet cluster status --context prod -o json", &status)
	hosts := []*host{p.hosts[status.Leader]}
	for _, n := range status.Nodes {
		if n.ID != status.Leader {
			hosts = append(hosts, p.hosts[n.ID])
		}
	}
	return hosts
}

// prepare runs the commands that precede the recipes, and returns the variables that they export. The leader is the first
// sentinel, which is the worst case if it goes silent.
func (p *production) prepare() (env []string) {
	const firstScript = "\n(?s:.*?)```sh\n((?s:.*?))```"
	script := inManual(p.t, "../examples/sentinel/README.md", "# Sentinel recipes for Valkey clients"+firstScript)[0][1]
	for i, h := range p.byRole() {
		script = strings.ReplaceAll(script, fmt.Sprintf("q%d.example.com", i+1), h.address)
	}
	return strings.Fields(p.run(script + "env | grep ^VALKEY_"))
}
