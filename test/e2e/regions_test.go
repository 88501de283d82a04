package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/api"
	goclient "tercet.dev/tercet/server/client"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// startRegions starts iad1 and cle1 as neighbours, and waits until each can fail over to the other.
func startRegions(tb testing.TB) (home, away *harness.Cluster) {
	neighbour := func(region string, c **harness.Cluster) func(string) []string {
		return func(string) []string {
			return []string{"--neighbour", region + "=" + strings.Join(nodeURLs((*c).Nodes...), ","+region+"=")}
		}
	}
	home = harness.New(tb, harness.Options{Args: []string{"--region", "iad1"}, NodeArgs: neighbour("cle1", &away)})
	away = harness.New(tb, harness.Options{Args: []string{"--region", "cle1"}, NodeArgs: neighbour("iad1", &home)})
	all := slices.Concat(home.Nodes, away.Nodes)
	for _, n := range all {
		n.Start()
	}
	home.WaitInSync(home.Zones()...)
	away.WaitInSync(away.Zones()...)
	for _, n := range all {
		awaitNeighbour(tb, apiOf(tb, "", n), "the policy", func(n wire.Neighbour) bool { return n.State == wire.NeighbourUp && n.Residency != "" })
	}
	return home, away
}

func nodeURLs(nodes ...*harness.Node) (urls []string) {
	for _, n := range nodes {
		urls = append(urls, n.URL())
	}
	return urls
}

func apiOf(tb testing.TB, region string, nodes ...*harness.Node) *api.Client {
	c, err := api.New(api.Options{Servers: nodeURLs(nodes...), Region: region, Patience: time.Minute})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(c.Close)
	return c
}

// awaitNeighbour polls closely, so that its caller can act in the middle of a relocation.
func awaitNeighbour(tb testing.TB, c *api.Client, what string, ok func(wire.Neighbour) bool) wire.Neighbour {
	tb.Helper()
	for deadline := time.Now().Add(harness.Patience(2 * time.Minute)); ; time.Sleep(2 * time.Millisecond) {
		regions, err := c.Regions(tb.Context())
		if err == nil && ok(regions.Neighbours[0]) {
			return regions.Neighbours[0]
		}
		if time.Now().After(deadline) {
			tb.Fatalf("waiting for %s: %+v, %v", what, regions, err)
		}
	}
}

func relocated(n wire.Neighbour) bool { return n.Deferred == 0 }

// drainTopic receives and acknowledges all messages of a topic.
func drainTopic(tb testing.TB, c *api.Client, topic string, each func(body []byte)) {
	tb.Helper()
	for {
		deliveries, err := c.Receive(tb.Context(), topic, "check", api.ReceiveOptions{Max: 100, Visibility: time.Hour})
		if err != nil {
			tb.Fatal(err)
		}
		messages, err := deliveries.All()
		if err != nil {
			tb.Fatal(err)
		}
		if len(messages) == 0 {
			return
		}
		var receipts []string
		for _, m := range messages {
			each(m.Body)
			receipts = append(receipts, m.Receipt)
		}
		if err := c.AcknowledgeAll(tb.Context(), topic, "check", receipts); err != nil {
			tb.Fatal(err)
		}
	}
}

// TestRegionFailoverWithSDK kills the home region amid publishes of the unmodified SDK, and the neighbour's leader amid the relocation.
func TestRegionFailoverWithSDK(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	harness.InstallPackages(t, "sdk")
	count, padding := harness.Scale(1000, 100_000), harness.Scale(32<<10, 1<<10)
	home, away := startRegions(t)
	var nodes, victims []string
	for i := range home.Nodes {
		nodes = append(nodes, "home="+home.Nodes[i].URL(), "neighbour="+away.Nodes[i].URL())
		victims = append(victims, strconv.Itoa(home.Nodes[i].Process().PID))
	}
	runNode(t, "regions.test.mjs", 1, "TERCET_NODES="+strings.Join(nodes, ","), "TERCET_VICTIMS="+strings.Join(victims, ","),
		fmt.Sprint("TERCET_COUNT=", count), fmt.Sprint("TERCET_PADDING=", padding))
	if t.Failed() {
		return
	}

	followers, leader := away.Followers()
	atLeader := apiOf(t, "", leader)
	backlog := awaitNeighbour(t, atLeader, "the backlog", func(n wire.Neighbour) bool { return n.Deferred > 0 }).Deferred
	for _, n := range home.Nodes {
		n.Kill() // it is dead; the harness is to know
		n.Start()
	}
	left := awaitNeighbour(t, atLeader, "the relocation to begin", func(n wire.Neighbour) bool { return n.Deferred < backlog }).Deferred
	leader.Kill()
	t.Logf("killed the neighbour's leader with %d of %d deferred messages left", left, backlog)
	if n := awaitNeighbour(t, apiOf(t, "", followers...), "the relocation", relocated); n.Parked > 0 {
		t.Errorf("%d messages were refused", n.Parked)
	}

	seen := make([]int, count)
	drainTopic(t, apiOf(t, "", home.Nodes...), "orders", func(body []byte) {
		var m struct {
			I       int
			Padding string
		}
		if err := json.Unmarshal(body, &m); err != nil || len(m.Padding) != padding {
			t.Fatalf("%.100s: %v", body, err)
		}
		seen[m.I]++
	})
	for i, n := range seen {
		if n != 1 {
			t.Fatalf("message %d is stored %d times", i, n)
		}
	}
	leader.Start()
	for _, c := range []*harness.Cluster{home, away} {
		c.WaitInSync(c.Zones()...)
		c.EqualHashes()
	}
}

func TestRegionWhoseLeaderIsCutOffFromTheHome(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	home := harness.Start(t, harness.Options{Nodes: 1, Args: []string{"--region=iad1"}}).Nodes[0]
	target, _ := url.Parse(home.URL())
	links := map[string]*httptest.Server{}
	away := harness.Start(t, harness.Options{Args: []string{"--region=cle1"}, NodeArgs: func(id string) []string {
		if links[id] == nil {
			links[id] = httptest.NewServer(httputil.NewSingleHostReverseProxy(target))
			t.Cleanup(links[id].Close)
		}
		return []string{"--neighbour=iad1=" + links[id].URL}
	}})
	leader := away.Leader()
	atLeader, atHome := apiOf(t, "iad1", leader), apiOf(t, "", home)
	awaitNeighbour(t, atLeader, "the policy", func(n wire.Neighbour) bool { return n.Residency != "" })
	links[leader.ID].Close()

	want := []string{"a", strings.Repeat("large", 300_000), "b"}
	for _, body := range want {
		if _, _, err := atLeader.SendBatch(t.Context(), "t", []api.Message{{Body: []byte(body)}}, api.Default); err != nil {
			t.Fatal(err)
		}
	}
	awaitNeighbour(t, atLeader, "the relocation", func(n wire.Neighbour) bool { return relocated(n) && n.DeferredBytes == 0 })
	var got []string
	drainTopic(t, atHome, "t", func(body []byte) { got = append(got, string(body)) })
	if !slices.Equal(got, want) {
		t.Errorf("the home has %.10q", got)
	}

	home.Kill()
	home.StartWith("--residency=strict")
	awaitNeighbour(t, atLeader, "the new policy", func(n wire.Neighbour) bool { return n.Residency == wire.ResidencyStrict })
}

// TestDevRegions takes `tercet dev --regions` through a lost quorum and a lost region, with the CLI and the Go client.
func TestDevRegions(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	httpPort := harness.FreePorts(t, 13)
	dev := startDev(t, []string{"dev", "--regions", "iad1,cle1", "-o", "json", "--data", filepath.Join(t.TempDir(), "data"),
		"--http-port", strconv.Itoa(httpPort), "--peer-port", strconv.Itoa(harness.FreePorts(t, 13)), "--valkey-port", "0"})
	nodes := document(t, dev).Nodes
	urls := func(first int) (list []string) {
		for i := range 3 {
			list = append(list, fmt.Sprintf("http://127.0.0.1:%d", first+i))
		}
		return list
	}
	home, away := strings.Join(urls(httpPort), ","), strings.Join(urls(httpPort+10), ",")
	expect := func(line, want string) {
		t.Helper()
		harness.Until(t, time.Minute, line, func() error {
			cmd := exec.CommandContext(t.Context(), harness.Binary(t), strings.Fields(line)...)
			cmd.Env = append(harness.Environment(), "TERCET_SERVER="+home, "TERCET_TIMEOUT=0")
			if out, _ := cmd.CombinedOutput(); !bytes.Contains(out, []byte(want)) {
				return errors.New(string(out))
			}
			return nil
		})
	}
	signal := func(s syscall.Signal, nodes ...devNode) {
		for _, n := range nodes {
			if err := syscall.Kill(n.Pid, s); err != nil {
				t.Fatal(err)
			}
		}
	}
	defer signal(syscall.SIGCONT, nodes...)
	expect("region residency private strict", "strict")
	expect("send orders forwarded --idempotency-key a --region iad1 -o json --server "+away, `"zones":3`)

	signal(syscall.SIGSTOP, nodes[1:]...)
	isolated := " --server " + nodes[0].HTTP
	expect("cluster status"+isolated, "no quorum")
	expect("send orders handed-over --idempotency-key b -o json"+isolated, `"deferred":true`)
	expect("send private x"+isolated, "the topic has strict residency")
	expect("send public x --residency strict"+isolated, "the request has strict residency")

	signal(syscall.SIGSTOP, nodes[0])
	unreachable := "http://" + harness.FreeAddr(t) // fails at once, where a stopped process takes 7 s
	expect("send orders cli --idempotency-key c --timeout 5s --region iad1 --server "+unreachable+" --failover "+away, "deferred")
	c, err := goclient.New(goclient.Config{Servers: []string{unreachable}, Region: "iad1", Failover: urls(httpPort + 10)})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	results, err := c.PublishBatch(t.Context(), "orders", []goclient.Message{{Body: []byte("go")}})
	if err != nil || results[0].ID != "" {
		t.Errorf("%+v, %v", results, err)
	}
	expect("region status --server "+away, "down")
	expect("doctor --server "+away, "messages are deferred for it, the oldest for")

	signal(syscall.SIGCONT, nodes...)
	expect("doctor --server "+away, "nothing is deferred")
	reader, err := api.New(api.Options{Servers: urls(httpPort)})
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	var got []string
	drainTopic(t, reader, "orders", func(body []byte) { got = append(got, string(body)) })
	if !slices.Equal(got, []string{"forwarded", "handed-over", "cli", "go"}) {
		t.Errorf("the home has %q", got)
	}
}

// BenchmarkRelocation compares the rate of relocation with that of batch publishes to the same home, in each iteration.
func BenchmarkRelocation(b *testing.B) {
	const count, publishers = 200_000, 8
	home, away := startRegions(b)
	batch := slices.Repeat([]api.Message{{Body: bytes.Repeat([]byte("x"), 1024)}}, 100)
	publish := func(c *api.Client, topic string) time.Duration {
		begun := time.Now()
		var sent atomic.Int64
		var wg sync.WaitGroup
		for range publishers {
			wg.Go(func() {
				for sent.Add(int64(len(batch))) <= count {
					if _, _, err := c.SendBatch(b.Context(), topic, batch, api.Default); err != nil {
						b.Error(err)
						return
					}
				}
			})
		}
		wg.Wait()
		return time.Since(begun)
	}
	var publishing, relocating time.Duration
	for b.Loop() {
		publishing += publish(apiOf(b, "", home.Leader()), "direct")
		for _, n := range home.Nodes {
			n.Kill()
		}
		neighbour := apiOf(b, "iad1", away.Leader())
		awaitNeighbour(b, neighbour, "the outage", func(n wire.Neighbour) bool { return n.State == wire.NeighbourDown })
		// Paused, so that the home's start-up is not timed.
		outbox := "tercet:deferred:iad1"
		publish(neighbour, "deferred")
		pause := func(paused bool) {
			if _, err := neighbour.ChangeTopic(b.Context(), outbox, api.Settings{"paused": paused}); err != nil {
				b.Fatal(err)
			}
		}
		pause(true)
		for _, n := range home.Nodes {
			n.Start()
		}
		home.WaitInSync(home.Zones()...)
		awaitNeighbour(b, neighbour, "the home", func(n wire.Neighbour) bool { return n.State == wire.NeighbourUp && n.Deferred == count })
		begun := time.Now()
		pause(false)
		awaitNeighbour(b, neighbour, "the relocation", func(n wire.Neighbour) bool {
			time.Sleep(20 * time.Millisecond) // polling competes for the processors
			return relocated(n)
		})
		relocating += time.Since(begun)
	}
	b.ReportMetric(float64(b.N*count)/publishing.Seconds(), "published/s")
	b.ReportMetric(float64(b.N*count)/relocating.Seconds(), "relocated/s")
	b.ReportMetric(publishing.Seconds()/relocating.Seconds(), "ratio")
}
