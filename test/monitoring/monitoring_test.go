// Package monitoring tests `tercet doctor` and the Prometheus and Grafana files in deploy against real clusters.
package monitoring

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

const deploy = "../../deploy/"

func read(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

type rule struct {
	Alert, Expr string
	Annotations map[string]string
}

func rules(t *testing.T) []rule {
	t.Helper()
	var file struct{ Groups []struct{ Rules []rule } }
	if err := yaml.Unmarshal([]byte(read(t, deploy+"prometheus/alerts.yml")), &file); err != nil || len(file.Groups) != 1 {
		t.Fatalf("%d groups: %v", len(file.Groups), err)
	}
	return file.Groups[0].Rules
}

func TestEveryAlertHasRunbookAndTest(t *testing.T) {
	manual, tests := read(t, "../../docs/monitoring.md"), read(t, deploy+"prometheus/alerts_test.yml")
	for _, r := range rules(t) {
		if r.Annotations["runbook_url"] != "docs/monitoring.md#"+strings.ToLower(r.Alert) || !strings.Contains(manual, "\n### "+r.Alert+"\n") {
			t.Errorf("%s is not linked to its runbook", r.Alert)
		}
		if !strings.Contains(tests, "alertname: "+r.Alert+"\n") {
			t.Errorf("%s has no test", r.Alert)
		}
	}
}

func TestPromtool(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	for _, args := range []string{"check config prometheus.yml", "test rules alerts_test.yml"} {
		cmd := exec.CommandContext(t.Context(), "promtool", strings.Fields(args)...)
		cmd.Dir = deploy + "prometheus"
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", args, err, out)
		}
	}
}

// TestQueriesReturnData runs the dashboard's queries, and the selectors in the alerts, on Prometheus scraping a cluster. For those
// about cells it adds a second cell.
func TestQueriesReturnData(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	dir, addr := t.TempDir(), harness.FreeAddr(t)
	config := strings.NewReplacer("127.0.0.1:7301", c.Nodes[0].HTTP, "127.0.0.1:7302", c.Nodes[1].HTTP, "127.0.0.1:7303", c.Nodes[2].HTTP, "15s", "1s").
		Replace(read(t, deploy+"prometheus/prometheus.yml"))
	for name, text := range map[string]string{"prometheus.yml": config, "alerts.yml": read(t, deploy+"prometheus/alerts.yml")} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	harness.StartProcess(t, filepath.Join(dir, "log"), dir, nil, "prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address="+addr)

	type panel struct {
		Targets []struct{ Expr string }
		// Panels are those of a collapsed row.
		Panels []panel
	}
	var dashboard panel
	if err := json.Unmarshal([]byte(read(t, deploy+"grafana/tercet.json")), &dashboard); err != nil {
		t.Fatal(err)
	}
	var queries []string
	for _, p := range dashboard.Panels {
		for _, p := range append(p.Panels, p) {
			for _, target := range p.Targets {
				queries = append(queries, strings.ReplaceAll(target.Expr, "$__rate_interval", "1m"))
			}
		}
	}
	if len(queries) < len(dashboard.Panels) {
		t.Fatalf("%d queries in %d panels", len(queries), len(dashboard.Panels))
	}
	for _, r := range rules(t) {
		if r.Alert != "TercetCertificateExpiring" { // this cluster has no certificates; test/upgrade guards the metrics' names
			queries = append(queries, regexp.MustCompile(`tercet_\w+`).FindAllString(r.Expr, -1)...)
		}
	}

	valkey := resptest.Dial(t, c.Nodes[0].Valkey)
	harness.Until(t, time.Minute, "a queue of RQ", func() error {
		if reply, err := valkey.Do("SADD", "rq:queues", "rq:queue:default"); err != nil || reply.Kind == '-' {
			return fmt.Errorf("%v, %w", reply, err)
		}
		return nil
	})
	client := c.Nodes[0].NewClient()
	defer client.Close()
	expectData := func(ofCells bool) {
		for _, q := range queries {
			if strings.Contains(q, "tercet_cell_") != ofCells {
				continue
			}
			harness.Until(t, time.Minute, q, func() error {
				client.Publish(t.Context(), "orders", []byte("x"), nil)
				client.Receive(t.Context(), harness.Receive{Topic: "orders", Group: "billing", Visibility: time.Minute})
				return hasData(addr, q)
			})
		}
	}
	expectData(false)

	second := harness.Start(t, harness.Options{Nodes: 1}).Nodes[0].NewClient()
	defer second.Close()
	token := client.Do(t.Context(), http.MethodPost, "/v1/cells/tokens", nil, nil)
	var join wire.CellToken
	if err := json.Unmarshal(token.Body, &join); err != nil {
		t.Fatal(token, err)
	}
	if a := second.Do(t.Context(), http.MethodPost, "/v1/cells/join", nil, strings.NewReader(fmt.Sprintf(`{"token":%q}`, join.Token))); a.Status/100 != 2 {
		t.Fatal(token, a)
	}
	expectData(true)
	http.DefaultClient.CloseIdleConnections()
}

func hasData(prometheus, query string) error {
	res, err := http.Get("http://" + prometheus + "/api/v1/query?query=" + url.QueryEscape(query))
	if err != nil {
		return err
	}
	defer res.Body.Close()
	var response struct {
		Error string
		Data  struct{ Result []struct{ Value [2]any } }
	}
	if err := json.NewDecoder(res.Body).Decode(&response); err != nil {
		return err
	}
	for _, series := range response.Data.Result {
		if series.Value[1] != "NaN" {
			return nil
		}
	}
	return errors.New("no data " + response.Error)
}

// TestDoctor runs the command on a cluster that is healthy, then has a stuck group and a dead endpoint, then loses its nodes.
func TestDoctor(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, harness.Options{Args: []string{"--push-allow", "127.0.0.0/8"}})
	tercet := func(line string) (string, int) {
		cmd := exec.CommandContext(t.Context(), harness.Binary(t), strings.Fields(line)...)
		cmd.Env = append(harness.Environment(), "TERCET_SERVER="+c.Nodes[0].URL(), "TERCET_TIMEOUT=0")
		out, _ := cmd.CombinedOutput()
		return string(out), cmd.ProcessState.ExitCode()
	}
	expect := func(line string, code int, patterns ...string) {
		t.Helper()
		harness.Until(t, time.Minute, line, func() error {
			out, got := tercet(line)
			for _, p := range patterns {
				if !regexp.MustCompile("(?m)" + p).MatchString(out) {
					return fmt.Errorf("no %q in:\n%s", p, out)
				}
			}
			if got != code {
				return fmt.Errorf("exit code %d, want %d:\n%s", got, code, out)
			}
			return nil
		})
	}
	expect("doctor", 0, `^ok +quorum .* a, b, c$`, `^ok +nodes +3 of 3`, `^ok +disk +at least`, `^ok +authentication .*loopback`, `^ok +endpoints`)

	expect("send orders x", 0)
	expect("group create orders billing", 0)
	expect("subscription create orders --group hook --url http://"+harness.FreeAddr(t)+"/", 0)
	expect("doctor --stuck-after 1ms", 1, `^fail +groups +group "billing" .*stuck.*\n +fix: start a consumer`, `^(warn|fail) +endpoints .*\n +fix: repair`)

	c.Nodes[2].Kill()
	expect("doctor", 1, `^fail +nodes +n3 is unreachable\n +fix: .*replace n3`)
	c.Nodes[1].Kill()
	expect("doctor -o json", 1, `^\{"check":"quorum","status":"fail","message":"no quorum.*"fix":".+"\}$`)
	c.Nodes[0].Kill()
	expect("doctor", 5)
}
