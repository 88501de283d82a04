package e2e

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// A rehearsalApp counts its requests by body and delivery. It acknowledges each message but "poison" at queue, if that is set.
type rehearsalApp struct {
	queue, token string

	mu   sync.Mutex
	runs map[string]int
}

func (a *rehearsalApp) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	a.mu.Lock()
	a.runs[string(body)+" "+r.Header.Get("ce-vqsdeliverycount")]++
	a.mu.Unlock()
	if a.queue == "" || string(body) == "poison" {
		w.WriteHeader(http.StatusInternalServerError)
		return
	}
	lease := a.queue + "/api/v3" + r.Header.Get("ce-source") + "/lease/" + r.Header.Get("ce-vqsreceipthandle")
	ack, _ := http.NewRequestWithContext(r.Context(), http.MethodDelete, lease, nil)
	ack.Header.Set("Authorization", "Bearer "+a.token)
	ack.Close = true
	if res, err := http.DefaultClient.Do(ack); err == nil {
		res.Body.Close()
	}
}

func (a *rehearsalApp) serve(t *testing.T) string {
	a.runs = map[string]int{}
	s := httptest.NewServer(a)
	t.Cleanup(s.Close)
	return s.URL
}

func (a *rehearsalApp) want(t *testing.T, runs map[string]int) {
	t.Helper()
	a.mu.Lock()
	defer a.mu.Unlock()
	if !maps.Equal(a.runs, runs) {
		t.Errorf("the application ran %v, want %v", a.runs, runs)
	}
}

const rehearsalManifest = `source: shop
strict: true
handOver: true
vercel: [{app: {env: APP_URL}, secret: {env: SECRET}, deploymentId: %[1]s, maxDeliveries: 2, park: true}]
schedules: [{name: daily, topic: orders, cron: "0 %[2]d * * *", body: tick, deploymentId: %[1]s}]`

// TestRehearsalRecipe runs the recipe of docs/backup.md on the backup of a cluster that has work left.
//
//tier:processes one_URL
func TestRehearsalRecipe(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	t.Run("one URL", func(t *testing.T) { rehearse(t, "null") })
	t.Run("pinned", func(t *testing.T) { rehearse(t, "{env: ID}") })
}

func rehearse(t *testing.T, deployment string) {
	page, err := os.ReadFile("../../docs/backup.md")
	if err != nil {
		t.Fatal(err)
	}
	node, port := harness.Start(t, harness.Options{Nodes: 1, Args: pushArgs}).Leader(), harness.FreePorts(t, 4)
	production, copyURL := new(rehearsalApp), fmt.Sprint("http://127.0.0.1:", port)
	p := newProject(t, t.TempDir(), map[string]string{
		"tercet.yaml": fmt.Sprintf(rehearsalManifest, deployment, time.Now().UTC().Add(12*time.Hour).Hour()),
		"vercel.json": `{"functions": {"api/q.js": {"experimentalTriggers": [{"type": "queue/v2beta", "topic": "orders", "retryAfterSeconds": 3000}]}}}`,
	}).with("TERCET_SERVER="+node.URL(), "APP_URL="+production.serve(t), "SECRET="+pushSecret, "ID=d1", "no_proxy=*")
	token := p.run("tercet token create ops --scope admin,publish,receive --allow-open-valkey 2>/dev/null | tee token")
	p = p.with("TERCET_TOKEN=" + token)
	const advance = `curl -fsS "$TERCET_SERVER/v1/clock/advance" -H "Authorization: Bearer $TERCET_TOKEN" -H 'Content-Type: application/json' ` +
		`-d '{"seconds": %d, "waitSeconds": 60}'`
	p.run("tercet apply -f tercet.yaml", "tercet send orders retried --deployment d1", fmt.Sprintf(advance, 0),
		"tercet send orders soon --deployment d1 --delay 30m", "tercet send orders reminder --deployment d1 --delay 100h",
		"tercet send orders poison --deployment d1 --delay 150h",
		`tercet subscription create mail --group other --url "$APP_URL"`, "tercet send mail m --delay 160h", "tercet backup create --allow-plaintext backups")
	server := fmt.Sprintf("exec tercet server --node-id n1 --http :%d --peer :%d --virtual-clock --push-allow 127.0.0.1 ", port, port+1)
	says := func(command, want string) {
		t.Helper()
		if out := p.run("(" + command + ") || true"); !strings.Contains(out, want) {
			t.Errorf("%s: want %q in:\n%s", command, want, out)
		}
	}
	says("tercet backup restore backups --data plain", "pass either --live or --rehearsal")
	p.run("tercet backup restore backups --data plain --live")
	says(server+`--data plain --rehearsal-url "$APP_URL"`, "not a rehearsal's")

	app := &rehearsalApp{queue: copyURL, token: token}
	_, section, _ := strings.Cut(string(page), "### Rehearse a restore")
	recipe := strings.SplitAfterN(strings.NewReplacer("http://127.0.0.1:3000", app.serve(t), "7390", fmt.Sprint(port), "7490", fmt.Sprint(port+1),
		"s3://acme/tercet --identity prod/backup.key", "backups").Replace(codeBlocks(section)["sh"]), "\n", 3)
	p.run(recipe[1])

	// Without a URL, and with production's neighbour, the copy reaches nobody and lets nobody join.
	recipeShell := p.with("ID=d2", "SECRET=whsec_"+strings.Repeat("t", 32))
	p = p.with("TERCET_SERVER=" + copyURL)
	idle := p.start(server + `--data rehearsal --neighbour "cle1=$APP_URL" --neighbour-token-file cle1=token`)
	p.run(`curl -fs --retry 60 --retry-delay 1 --retry-connrefused "$TERCET_SERVER/readyz"`, fmt.Sprintf(advance, 7200))
	says("tercet subscription list -o json", "not under its --rehearsal-url")
	says("tercet apply -f tercet.yaml --dry-run", "the rehearsal does not push")
	says("tercet cell token", "cannot have cells")
	joiner := p.start(fmt.Sprintf("exec tercet server --node-id n2 --data n2 --http :%d --peer :%d --join 127.0.0.1:%d", port+2, port+3, port+1))
	p.await(idle, "no node can join a rehearsal")
	joiner.Kill()
	idle.Kill()

	shell := recipeShell.start(recipe[0], "set +e", recipe[2], "echo finished the recipe", "wait")
	t.Cleanup(func() { _ = syscall.Kill(-shell.PID, syscall.SIGKILL) }) // the shell's process group has the server
	p.await(shell, "finished the recipe")
	app.want(t, map[string]int{"retried 2": 1, "soon 1": 1, "reminder 1": 1, "poison 1": 1, "poison 2": 1, "tick 1": 7})
	production.want(t, map[string]int{"retried 1": 1})
	t.Log(shell.Log())
	if !strings.Contains(shell.Log(), "has 1 dead letter") {
		t.Error("doctor does not report the dead letter")
	}
}
