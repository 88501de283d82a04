//go:build integration

package frameworks

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testcert"
	"tercet.dev/tercet/test/harness"
)

// startSentinels starts two real sentinels of a primary with a replica.
func startSentinels(t *testing.T) (sentinel, primary string) {
	primary = startValkey(t)
	host, port, _ := net.SplitHostPort(primary)
	awaitInfo(t, startValkey(t, "--replicaof", host, port), "master_link_status:up")
	// Only the second notices a failure, so that their votes cannot split.
	for _, patience := range []int{600_000, 2000} {
		sentinel = harness.FreeAddr(t)
		_, own, _ := net.SplitHostPort(sentinel)
		dir := t.TempDir()
		config := fmt.Sprintf("bind %s\nport %s\nsentinel monitor mymaster %[1]s %[3]s 1\nsentinel down-after-milliseconds mymaster %d\n",
			host, own, port, patience)
		if err := os.WriteFile(filepath.Join(dir, "conf"), []byte(config), 0o600); err != nil {
			t.Fatal(err)
		}
		harness.StartProcess(t, filepath.Join(dir, "log"), dir, nil, "valkey-server", "conf", "--sentinel")
	}
	return sentinel, primary
}

var idOrNumber = regexp.MustCompile(`[0-9a-f]{40}|\d+`)

// shapes returns the lines of a reply with each number and ID replaced.
func shapes(text string) []string { return strings.Split(idOrNumber.ReplaceAllString(text, "N"), "\n") }

func awaitText(t *testing.T, want string, get func() string) {
	t.Helper()
	harness.Until(t, 10*time.Second, want, func() error {
		if text := get(); !strings.Contains(text, want) {
			return errors.New(text)
		}
		return nil
	})
}

func TestSentinelRepliesAndEventsAreValkeys(t *testing.T) {
	control, primary := startSentinels(t)
	ports := map[string]string{"n1": harness.FreeAddr(t), "n2": harness.FreeAddr(t), "n3": harness.FreeAddr(t)}
	c := harness.Start(t, harness.Options{NodeArgs: func(id string) []string { return []string{"--valkey-sentinel", ports[id]} }})
	followers, leader := c.Followers()
	shared, own := followers[0].Valkey, ports[followers[0].ID]
	for _, other := range []*harness.Node{leader, followers[1]} {
		_, port, _ := net.SplitHostPort(ports[other.ID])
		awaitText(t, "port\n"+port, func() string { return ask(own, "SENTINEL", "SENTINELS", "mymaster") })
	}
	awaitText(t, "flags\nsentinel\n", func() string { return ask(control, "SENTINEL", "SENTINELS", "mymaster") })
	awaitText(t, "master-link-status\nok", func() string { return ask(control, "SENTINEL", "REPLICAS", "mymaster") })

	// Tercet's first element has a subset of Valkey's fields, in the same order.
	compare := func(address, line string) {
		got, want := shapes(ask(address, strings.Fields(line)...)), shapes(ask(control, strings.Fields(line)...))
		rest := want
		for i, shape := range got {
			if i > 0 && shape == "name" || shape == "availability_zone" || shape == "" && i > 0 {
				break
			}
			at := slices.Index(rest, strings.TrimSpace(shape))
			if at < 0 {
				at = slices.Index(rest, shape)
			}
			if at < 0 || at > 0 && got[0] == "name" && i < 10 { // Predis reads five fields by position
				t.Errorf("%s: %q is out of place in %q; Valkey has %q", line, shape, got, want)
				return
			}
			rest = rest[at+1:]
		}
	}
	for _, line := range []string{"MASTERS", "MASTER mymaster", "GET-MASTER-ADDR-BY-NAME mymaster", "SENTINELS mymaster", "MYID"} {
		compare(shared, "SENTINEL "+line)
		compare(own, "SENTINEL "+line)
	}
	compare(shared, "SENTINEL REPLICAS mymaster")
	for _, line := range []string{"ROLE", "HELLO 2", "INFO sentinel", "PING", "GET key", "SELECT 0"} {
		compare(own, line)
	}

	var subscribers []*harness.Process
	for _, address := range []string{control, shared, own} {
		p := harness.StartProcess(t, filepath.Join(t.TempDir(), "log"), "", nil,
			"redis-cli", "-u", url(address, 0), "--csv", "SUBSCRIBE", "+sdown", "+odown", "+switch-master", "+slave")
		awaitText(t, `"+slave",4`, p.Log)
		subscribers = append(subscribers, p)
	}
	ask(primary, "SHUTDOWN", "NOSAVE")
	leader.Kill()
	var events [][]string
	for _, p := range subscribers {
		awaitText(t, `"+sdown","slave`, p.Log)
		events = append(events, slices.Compact(shapes(p.Log())))
		if !slices.Equal(events[0], events[len(events)-1]) {
			t.Errorf("events:\n%s\nValkey's:\n%s", p.Log(), subscribers[0].Log())
		}
	}
}

func TestSentinelAnnouncesANameThatTheCertificateHas(t *testing.T) {
	ca := testcert.New(t, t.TempDir())
	pair := ca.Sign("server", testcert.Template("localhost"))
	n := harness.New(t, harness.Options{Nodes: 1}).Nodes[0]
	at := func(host, address string) string { return strings.Replace(address, "127.0.0.1", host, 1) }
	// The node announces what it would with --valkey 0.0.0.0, but listens on loopback.
	n.StartWith("--peers", n.ID+"="+at("localhost", n.Peer), "--valkey-announce", at("0.0.0.0", n.Valkey),
		"--tls-cert", pair.CertFile, "--tls-key", pair.KeyFile)
	awaitText(t, "OK", func() string { return ask(n.Valkey, "--tls", "--cacert", ca.CertFile, "SET", "key", "0") })
	output(t, []string{"VALKEY_NODES=" + at("localhost", n.Valkey)}, python, "-B", "python/sentinel_tls.py", ca.CertFile)
}
