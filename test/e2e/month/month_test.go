// Package month runs an application through a month of rollouts and rollbacks on the virtual clock. After
// each step it compares every handler run, subscription and counter with a model.
package month

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// Time passes in multiples of step. No due time or expiry then falls just after the end of one, where
// the real time that the test takes would decide.
const step = 14 * time.Minute

// retireSlack is how late the virtual clock may notice that a deployment's last message has expired.
const retireSlack = 7 * time.Hour

var topics = []string{"orders", "mail", "reports", polledTopic}

func groupOf(file string) string { return "api_S" + file + "_Djs" }

// A month is the user, who acts on a node and on the model.
type month struct {
	*testing.T
	model
	rand     *rand.Rand
	shop     *shop
	url, dir string
	pinned   bool
	releases []*release
	current  *release
}

func TestMonthOfDeployments(t *testing.T) {
	testenv.Integration(t)
	for _, name := range []string{"pinned", "handOver", "unpinned"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			startMonth(t, name).run()
		})
	}
}

func startMonth(t *testing.T, name string) *month {
	c := harness.Start(t, harness.Options{Nodes: 1, Args: []string{"--push-allow", "127.0.0.0/8", "--virtual-clock"}})
	s := &shop{t: t, client: c.Leader().NewClient(), runs: map[string][]string{}, ticks: map[string]int{}}
	t.Cleanup(s.client.Close)
	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	return &month{T: t, rand: harness.Rand(harness.Seed(t), name), shop: s, url: server.URL, dir: t.TempDir(), pinned: name != "unpinned",
		handOver: name == "handOver", hosts: map[int]*release{}, seen: map[string]int{}}
}

func (m *month) run() {
	m.deploy(m.build(), false)
	for len(m.releases) < 28 || m.now < 30*day {
		m.act()
	}
	m.deploy(m.current, true)
	m.wait(1000) // until the last dead letter has expired
	m.wait(200)
	m.wait(10)
	for _, d := range m.deployments {
		if out, ok := m.try("subscription drain " + d.id); d.pruned && (ok || !strings.Contains(out, "the ID is wrong")) {
			m.Errorf("%s is not forgotten: %s", d.id, out)
		}
	}
	m.shop.mu.Lock()
	defer m.shop.mu.Unlock()
	if days, runs := int(m.now/day), slices.Collect(maps.Values(m.shop.ticks)); len(runs) < days || len(runs) > days+2 || slices.Max(runs) > 1 {
		m.Errorf("the ticks of %d days ran %v times", days, runs)
	}
	m.Logf("%d days, %d releases, %d messages, %v", m.now/day, len(m.releases), len(m.messages), m.seen)
}

func oneOf[T any](m *month, values ...T) T { return values[m.rand.IntN(len(values))] }

func (m *month) chance(in int) bool { return m.rand.IntN(in) == 0 }

// act makes one rollout or rollback, and lives through the time until the next.
func (m *month) act() {
	previous, next := m.current, oneOf(m, m.releases[max(len(m.releases)-3, 0):]...)
	m.traffic(previous)
	if !m.chance(4) {
		next = m.build()
		if m.pinned && m.chance(3) { // its traffic comes before its manifest
			m.publish(next, "orders", 0, false)
		}
	}
	m.deploy(next, m.chance(3))
	m.traffic(next)
	for range oneOf(m, 0, 1, 1, 2) { // the prune is forgotten or repeated
		m.deploy(next, true)
	}
	for range 2 {
		m.wait(oneOf(m, 0, 1, 2, 30))
		if m.chance(2) {
			m.traffic(previous)
		}
	}
	m.traffic(next)
	switch m.rand.IntN(10) {
	case 0:
		m.outage()
	case 1:
		if m.pinned {
			m.publish(&release{groups: next.groups, pin: &deployment{id: "mistyped"}}, "reports", 0, false)
		}
	case 2, 3, 4, 5:
		m.rescue()
	}
	for _, r := range []*release{previous, next} {
		if !m.chance(4) {
			m.shop.poll(r, m.poll(r))
		}
	}
	m.wait(oneOf(m, 2, 50, 110))
}

// build returns a new release. It may rename a route, lack a trigger, or take another's URL.
func (m *month) build() *release {
	n := len(m.releases)
	r := &release{name: fmt.Sprint("dpl_", n), host: n, files: map[string]string{}, groups: map[string]string{}}
	r.pin = &deployment{subscriptions: map[string]address{}}
	for _, topic := range topics[:3] {
		if n == 0 || topic != "mail" || !m.chance(5) {
			r.files[topic], r.groups[topic] = topic, groupOf(topic)
		}
	}
	if old := m.current; old != nil {
		r.files["orders"], r.groups["orders"] = old.files["orders"], old.groups["orders"]
		if m.chance(3) {
			r.files["orders"] = fmt.Sprint("orders", n)
			if m.pinned && !m.chance(3) {
				r.groups["orders"] = groupOf(r.files["orders"])
			}
		}
		r.host = oneOf(m, n, n, old.host, m.releases[max(n-2, 0)].host)
		if !m.pinned {
			r.host, r.pin = 0, old.pin
		}
	}
	if m.pinned {
		r.pin.id = r.name
	}
	m.releases = append(m.releases, r)
	return r
}

// deploy starts a release and applies its manifest.
func (m *month) deploy(r *release, prune bool) {
	m.Logf("%v: apply %s on host %d, prune %t: %v %v", m.now, r.name, r.host, prune, r.files, r.groups)
	m.current, m.hosts[r.host] = r, r
	m.writeManifest(r, "strict: false\n") // the model also follows messages that a release strands
	if out, ok := m.applyManifest(fmt.Sprint("apply -f tercet.yaml --prune=", prune)); !ok || repeatPattern.MatchString(out) {
		m.Fatal(out)
	}
	m.apply(r, prune)
	m.wait(0)
}

func (m *month) writeManifest(r *release, head string) {
	functions, more := map[string]any{}, ""
	for topic, file := range r.files {
		functions["api/"+file+".js"] = map[string]any{"experimentalTriggers": []any{map[string]string{"type": "queue/v2beta", "topic": topic}}}
		if r.groups[topic] != groupOf(file) {
			more = fmt.Sprintf("keepGroups: {%s: %s}", groupOf(file), r.groups[topic])
		}
	}
	project, _ := json.Marshal(map[string]any{"functions": functions})
	manifest := head + fmt.Sprintf(`source: shop
groups: [{topic: jobs, name: worker}]
vercel: [{app: "%s/%d", deploymentId: %s, ordered: true, maxDeliveries: 1, park: true, parkedRetentionSeconds: %d, %s}]
schedules: [{name: daily, topic: reports, cron: "@daily", body: tick, deploymentId: %[3]s}]
`, m.url, r.host, cmp.Or(r.pin.id, "null"), parkedRetention/time.Second, more)
	if m.handOver {
		manifest += "handOver: true\n"
	}
	for name, text := range map[string][]byte{"vercel.json": project, "tercet.yaml": []byte(manifest)} {
		if err := os.WriteFile(filepath.Join(m.dir, name), text, 0o600); err != nil {
			m.Fatal(err)
		}
	}
}

// applyManifest runs an apply, and starts the hosts' code.
func (m *month) applyManifest(command string) (output string, ok bool) {
	m.shop.mu.Lock() // pushes wait until the secret is known
	defer m.shop.mu.Unlock()
	output, ok = m.try(command)
	m.shop.hosts, m.shop.secret = maps.Clone(m.hosts), cmp.Or(m.shop.secret, regexp.MustCompile(`whsec_\S+`).FindString(output))
	return output, ok
}

func (m *month) traffic(from *release) {
	for range 1 + m.rand.IntN(3) {
		topic := oneOf(m, "orders", "orders", "orders", "mail", polledTopic)
		m.publish(from, topic, oneOf(m, 0, 0, 0, 0, 0, 0, 0, 25*time.Minute, 25*time.Minute, day), topic != polledTopic && m.chance(14))
	}
	m.wait(0)
}

func (x *message) body(number int) string {
	if x.poison {
		return fmt.Sprint(number, " poison")
	}
	return fmt.Sprint(number)
}

func (m *month) publish(from *release, topic string, delay time.Duration, poison bool) {
	n, header := len(m.messages), from.header()
	m.send(from, topic, delay, poison)
	body := m.messages[n].body(n)
	m.Logf("%v: %s sends %s to %s, delay %v", m.now, from.name, body, topic, delay)
	header["Tercet-Key"], header["Vqs-Delay-Seconds"] = "k", fmt.Sprint(int(delay.Seconds()))
	if p := m.shop.client.Publish(m.Context(), topic, []byte(body), header); p.Outcome != harness.OK {
		m.Fatal(p.Answer)
	}
}

// outage stops the pushes of a topic for longer than its retention.
func (m *month) outage() {
	m.paused = "orders"
	m.cli("topic pause orders")
	m.publish(m.current, "orders", 0, false)
	m.wait(120)
	m.paused = ""
	m.cli("topic resume orders")
	m.wait(0)
}

// rescue gives dead letters to the current code.
func (m *month) rescue() {
	if !m.pinned && m.current.files["mail"] != "" {
		m.redrive(m.current.pin, false)
		for _, topic := range topics[:2] {
			m.cli(fmt.Sprintf("parked redrive %s %s --all", topic, groupOf(topic)))
		}
	}
	for _, d := range m.deployments {
		if d.pruned && m.hasWork(d) && m.chance(2) {
			out, _ := m.try("subscription hand-over " + d.id)
			if n := m.redrive(d, true); !strings.HasPrefix(out, fmt.Sprint(n, " redriven")) {
				m.Fatalf("want %d redriven: %s", n, out)
			}
		}
	}
	m.wait(0)
}

func (m *month) try(line string) (output string, ok bool) {
	m.Log("tercet", line)
	cmd := exec.CommandContext(m.Context(), harness.Binary(m), append(strings.Fields(line), "--server", m.shop.client.Base)...)
	cmd.Dir, cmd.Env = m.dir, harness.Environment()
	out, err := cmd.CombinedOutput()
	return string(out), err == nil
}

func (m *month) cli(line string) {
	if out, ok := m.try(line); !ok {
		m.Fatal(out)
	}
}

func call[T any](m *month, method, path, body string) (out T) {
	a := m.shop.client.Do(m.Context(), method, path, nil, strings.NewReader(body))
	if a.Outcome != harness.OK || json.Unmarshal(a.Body, &out) != nil {
		m.Fatalf("%s: %v", path, a)
	}
	return out
}

// wait lets time pass, and checks the node against the model.
func (m *month) wait(steps int) {
	by := time.Duration(steps) * step
	call[wire.Advance](m, "POST", "/v1/clock/advance", fmt.Sprintf(`{"seconds":%d,"waitSeconds":24}`, by/time.Second))
	m.advance(by)
	harness.Until(m, 2*time.Second, fmt.Sprint("the state at ", m.now), func() error {
		if m.Failed() {
			m.FailNow()
		}
		return cmp.Or(m.compareMessages(), m.compareSubscriptions())
	})
}

func (m *month) compareMessages() error {
	m.shop.mu.Lock()
	defer m.shop.mu.Unlock()
	for n, x := range m.messages {
		if runs := m.shop.runs[x.body(n)]; !slices.Equal(runs, x.runs) {
			return fmt.Errorf("message %d of %q was run by %v, want %v", n, x.from.id, runs, x.runs)
		}
	}
	for _, topic := range topics {
		for _, g := range call[wire.Groups](m, "GET", "/v1/topics/"+topic+"/groups", "").Groups {
			got := map[string]uint64{waiting: g.Depth, parked: uint64(g.Parked), acknowledged: g.Acknowledged}
			maps.Copy(got, g.LostByReason)
			if topic == "reports" {
				got[acknowledged] -= uint64(len(m.shop.ticks))
			}
			maps.DeleteFunc(got, func(_ string, n uint64) bool { return n == 0 })
			if want := m.counts(topic, g.Name); !maps.Equal(got, want) {
				return fmt.Errorf("group %s has %v, want %v", g.Name, got, want)
			}
		}
	}
	return nil
}

// compareSubscriptions also tells the model which deployments have retired, within the bounds that it allows.
func (m *month) compareSubscriptions() error {
	all := call[wire.Subscriptions](m, "GET", "/v1/subscriptions?limit=1000", "").Subscriptions
	for _, d := range m.deployments {
		got, want := map[string]string{}, map[string]string{}
		for _, s := range all {
			if s.DeploymentID == d.id {
				got[s.Topic] = s.URL
			}
		}
		for topic, to := range d.subscriptions {
			want[topic] = fmt.Sprintf("%s/%d/api/%s", m.url, to.host, to.file)
		}
		switch quiet := m.now - d.busy; {
		case d.pruned && len(want) > 0 && len(got) == 0 && quiet >= quietPeriod:
			clear(d.subscriptions)
			if quiet < day && d.hosting < m.now {
				m.cli("subscription drain " + d.id)
			}
			m.seen["retired"]++
		case !maps.Equal(got, want):
			return fmt.Errorf("%q has been quiet for %v and has the subscriptions %v, want %v", d.id, quiet, got, want)
		case d.pruned && len(got) > 0 && min(quiet, m.now-d.hosting) > retireSlack:
			return fmt.Errorf("%s has not retired after %v", d.id, quiet)
		}
	}
	return nil
}
