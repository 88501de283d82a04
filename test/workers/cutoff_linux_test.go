package workers

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/test/harness"
)

// A cutOff is a cluster with TLS, one of whose nodes will fail while its clients still reach it.
type cutOff struct {
	*cluster
	network        *harness.Network
	certificates   *harness.Certificates
	victim, leader *harness.Node
	fault          string
	haproxy        *harness.Process
}

// startCutOff prepares a fault: "leader" or "follower" loses both peers, "link" is that of a follower to the leader, and
// "killed" and "frozen" hit the leader.
func startCutOff(tb testing.TB, fault string, balanced bool, args ...string) *cutOff {
	c := &cutOff{network: harness.NewNetwork(tb), certificates: harness.NewCertificates(tb, tb.TempDir()), fault: fault}
	o := harness.Options{TLS: c.certificates, Token: adminToken, Args: args}
	nodes := c.network.NewCluster("", o)
	for _, n := range nodes.Nodes {
		c.network.Start(n)
	}
	nodes.WaitInSync(nodes.Zones()...)
	c.cluster = withTokens(tb, nodes, o)
	followers, leader := c.Followers()
	c.victim, c.leader = leader, leader
	c.urls = []string{leader.URL(), followers[0].URL(), followers[1].URL()}
	if fault == "follower" || fault == "link" {
		c.victim, c.urls = followers[0], c.urls[1:] // with the leader's URL, the clients would not stay at a follower
	}
	if balanced {
		c.urls = []string{c.startHAProxy(tb)}
	}
	return c
}

func (c *cutOff) inject() {
	switch c.fault {
	case "killed":
		c.network.Kill(c.victim)
	case "frozen":
		c.victim.Pause()
	case "link":
		c.network.Partition(func(a, b *harness.Node) bool { return a == c.victim && b == c.leader })
	default:
		c.network.Partition(func(a, _ *harness.Node) bool { return a == c.victim })
	}
}

// startHAProxy runs deploy/haproxy/tercet.cfg with the test's addresses and certificates, and returns its URL.
func (c *cutOff) startHAProxy(tb testing.TB) string {
	read := func(file string) string {
		data, err := os.ReadFile(file)
		if err != nil {
			tb.Fatal(err)
		}
		return string(data)
	}
	dir, address := tb.TempDir(), harness.FreeAddr(tb)
	config := strings.NewReplacer(
		"10.0.0.1:7300", c.Nodes[0].HTTP, "10.0.0.2:7300", c.Nodes[1].HTTP, "10.0.0.3:7300", c.Nodes[2].HTTP,
		"bind :443", "bind "+address, "/etc/haproxy/tls/ca.pem", c.ca, "/etc/haproxy/tls", dir, "queue.example.com", "localhost",
		"option forwardfor", "option forwardfor\n    option log-health-checks",
	).Replace(read("../../deploy/haproxy/tercet.cfg"))
	if os.Geteuid() != 0 {
		config = strings.NewReplacer("user haproxy", "", "group haproxy", "").Replace(config)
	}
	pem := read(c.certificates.ServerCert) + read(c.certificates.ServerKey)
	for name, content := range map[string]string{"haproxy.cfg": config, "queue.pem": pem} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			tb.Fatal(err)
		}
	}
	c.haproxy = harness.StartProcess(tb, filepath.Join(dir, "log"), dir, nil, "haproxy", "-db", "-f", "haproxy.cfg")
	harness.Until(tb, patience, "HAProxy to listen", func() error {
		if !c.haproxy.Alive() {
			tb.Fatalf("HAProxy has exited:\n%s", c.haproxy.Log())
		}
		for _, n := range c.Nodes { // until then, one slow check would mark it as down
			if !regexp.MustCompile(n.ID + ` succeeded.* UP`).MatchString(c.haproxy.Log()) {
				return fmt.Errorf("%s has passed no check", n.ID)
			}
		}
		conn, err := tls.Dial("tcp", address, c.certificates.Client)
		if err == nil {
			conn.Close()
		}
		return err
	})
	return "https://" + address
}

// endure runs a load for each program, and injects the fault. It returns once watch has, and the senders have stopped.
func (c *cutOff) endure(tb testing.TB, programs map[string]program, watch func(map[string]*load)) {
	ctx, stop := context.WithCancel(tb.Context())
	var running sync.WaitGroup
	defer c.victim.Kill() // so that the workers stop at once
	defer running.Wait()
	defer stop()
	loads := startLoads(ctx, tb, c.cluster, programs, &running)
	c.inject()
	watch(loads)
}

// cutOffPrograms returns every client. The unmodified SDK has one URL, so it runs only behind the balancer.
func cutOffPrograms(tb testing.TB, balanced bool) map[string]program {
	programs := map[string]program{"push-helper": sdkSender(tb, "helper")}
	if balanced {
		programs["sdk"] = sdkSender(tb, "sdk")
	}
	for name, prepare := range implementations {
		programs[name] = prepare(tb)
	}
	return programs
}

// holdPublish sends the victim a publish, which it holds and then refuses. The channel gets that answer.
func (c *cutOff) holdPublish(tb testing.TB) <-chan harness.Published {
	client, answer := c.victim.NewClient(), make(chan harness.Published, 1)
	tb.Cleanup(client.Close)
	go func() { answer <- client.Publish(tb.Context(), "held", nil, nil) }()
	return answer
}

// TestCutOffNode checks that no call fails, and that each client goes on before the node refuses the requests that it holds.
// BenchmarkCutOffNode measures how soon.
func TestCutOffNode(t *testing.T) {
	testenv.Integration(t)
	for _, name := range []string{"urls/leader", "urls/follower", "urls/link", "haproxy/leader", "haproxy/killed"} {
		t.Run(name, func(t *testing.T) {
			route, fault, _ := strings.Cut(name, "/")
			programs := cutOffPrograms(t, route == "haproxy")
			c := startCutOff(t, fault, route == "haproxy")
			c.endure(t, programs, func(loads map[string]*load) {
				var refused <-chan harness.Published
				if fault != "killed" {
					refused = c.holdPublish(t)
				}
				harness.Until(t, patience, "every client to go on", func() (err error) {
					for name, l := range loads {
						sent, handled := l.sent.Load(), l.handled.Load()
						if sent < 5 || handled < 20 && programs[name].worker != nil {
							err = errors.Join(err, fmt.Errorf("%s has sent %d and handled %d", name, sent, handled))
						}
					}
					if err != nil && len(refused) > 0 {
						t.Fatalf("clients have waited for the node's refusal (%v):\n%v", <-refused, err)
					}
					return err
				})
			})
		})
	}
}

// A stopping worker's half-close passes the balancer, so no message is leased to its poll.
func TestStopBehindHAProxy(t *testing.T) {
	testenv.Integration(t)
	c := startCutOff(t, "", true)
	for _, name := range []string{"javascript", "python-async", "go"} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, c.cluster, implementations[name](t))
			worker := r.startWorker(settings{})
			r.complete(r.publish(0), 1)
			r.stop(worker)
			id := r.publish(1)
			r.startWorker(settings{})
			r.complete(id, 1)
		})
	}
}

func TestLargeMessageBehindHAProxy(t *testing.T) {
	testenv.Integration(t)
	c := startCutOff(t, "", true)
	admin, err := api.New(api.Options{Servers: c.urls, Token: adminToken, TLS: c.certificates.Client})
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	m := api.Message{Key: "k", Body: bytes.Repeat([]byte("large "), 1<<20), Header: http.Header{}}
	for i := range 120 {
		m.Header.Set(fmt.Sprint("Tenant_", i), strings.Repeat("x", 120))
	}
	id, _, err := admin.Send(t.Context(), "t", m, api.Default)
	if err != nil {
		t.Fatal(err)
	}
	got, err := admin.ReceiveID(t.Context(), "t", group, id, api.ReceiveOptions{})
	if err != nil || !bytes.Equal(got.Body, m.Body) || got.Header.Get("Tenant_119") != m.Header.Get("Tenant_119") {
		t.Errorf("the message has changed: %v", err)
	}
}

// BenchmarkCutOffNode is BenchmarkSilentNode for a node that responds but cannot serve, with the nodes' URLs and behind
// deploy/haproxy/tercet.cfg.
func BenchmarkCutOffNode(b *testing.B) {
	for _, route := range []string{"urls", "haproxy"} {
		programs := cutOffPrograms(b, route == "haproxy")
		for _, fault := range []string{"leader", "follower", "link", "killed", "frozen"} {
			b.Run(route+"/"+fault, func(b *testing.B) {
				startCutOff(b, fault, route == "haproxy").endure(b, programs, func(loads map[string]*load) {
					time.Sleep(benchSilence + 2*time.Second)
					report(b, programs, loads)
				})
			})
		}
	}
}

// TestNoQuorum checks that a send's error gives the node's reason.
func TestNoQuorum(t *testing.T) {
	testenv.Integration(t)
	programs := cutOffPrograms(t, false)
	c := startCutOff(t, "", false)
	c.network.Partition(func(_, _ *harness.Node) bool { return true })
	var running sync.WaitGroup // they mostly wait
	defer running.Wait()
	for _, name := range slices.Sorted(maps.Keys(programs)) {
		running.Go(func() {
			t.Run(name, func(t *testing.T) {
				send, began := newRig(t, c.cluster, programs[name]).startSender(), time.Now()
				err := send(0)
				t.Logf("after %v: %v", time.Since(began), err)
				if !strings.Contains(fmt.Sprint(err), "no quorum") {
					t.Error("the error lacks the reason")
				}
			})
		})
	}
}
