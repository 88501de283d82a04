package e2e

import (
	"encoding/json"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestContactRequests runs the requests of docs/gateway.md as they stand, but for the port, against a gateway and against `tercet dev`.
func TestContactRequests(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	root, err := harness.ModuleRoot()
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(root, "docs", "gateway.md"))
	if err != nil {
		t.Fatal(err)
	}
	script := shellBlocks(t, string(text), "Contact-form routes")
	if strings.Count(script, "http://localhost:3000/api/messages/") != 3 {
		t.Fatalf("want three requests to port 3000:\n%s", script)
	}
	_, gateway, _ := strings.Cut(startGateway(t, startRedis(t)).addr, ":")
	args, node := devArguments(t, filepath.Join(t.TempDir(), "dev"), "-o", "json")
	document(t, startDev(t, args))
	for _, port := range []string{gateway, strconv.Itoa(node)} {
		shell := exec.CommandContext(t.Context(), "bash", "-euo", "pipefail", "-c", strings.ReplaceAll(script, "localhost:3000", "127.0.0.1:"+port))
		shell.Env = harness.Environment()
		out, err := shell.Output()
		if got := string(out); err != nil || !strings.Contains(got, `"name":"John Doe","email":"john@example.com","message":"Hello!"`) || !strings.HasSuffix(got, `{"success":true,"acknowledged":0}`) {
			t.Errorf("%v, %s", err, got)
		}
	}
}

// TestContactRoutes sends the requests of the contact-form template's README to the nodes of a cluster, each to another
// one, through the death of the leader.
func TestContactRoutes(t *testing.T) {
	testenv.Integration(t)
	// How long a message may be held is up to the node that is asked: the last one has no patience.
	c := harness.Start(t, harness.Options{NodeArgs: func(id string) []string {
		return []string{"--contact-timeout", map[bool]string{true: "1s", false: "1h"}[id == "n3"]}
	}})
	hasty := c.Node("n3")
	defer http.DefaultClient.CloseIdleConnections()
	call := func(n *harness.Node, method, path, body string) (int, string) {
		t.Helper()
		var status int
		var text string
		harness.Until(t, 20*time.Second, method+" "+path, func() error {
			req, err := http.NewRequestWithContext(t.Context(), method, n.URL()+path, strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Content-type", "application/json")
			r, err := http.DefaultClient.Do(req)
			if err != nil {
				return err
			}
			defer r.Body.Close()
			b, err := io.ReadAll(r.Body)
			if r.StatusCode == http.StatusServiceUnavailable || r.StatusCode == http.StatusTooManyRequests {
				return errNotYet
			}
			status, text = r.StatusCode, string(b)
			return err
		})
		return status, text
	}
	type delivery struct {
		Message *struct {
			ID            string `json:"messageId"`
			Name          string `json:"name"`
			DeliveryCount int    `json:"deliveryCount"`
		} `json:"message"`
	}
	consume := func(n *harness.Node, query string) delivery {
		t.Helper()
		status, text := call(n, "GET", "/api/messages/consume"+query, "")
		var d delivery
		if err := json.Unmarshal([]byte(text), &d); err != nil || status != http.StatusOK {
			t.Fatalf("consume: %d %s", status, text)
		}
		return d
	}
	if d := consume(c.Nodes[0], ""); d.Message != nil {
		t.Fatalf("an empty stream gives %+v", d.Message)
	}
	status, text := call(c.Nodes[1], "POST", "/api/messages/produce", `{"name": "John Doe", "email": "john@example.com", "message": "Hello!"}`)
	var made struct{ MessageID, Timestamp string }
	if err := json.Unmarshal([]byte(text), &made); err != nil || status != http.StatusCreated || made.MessageID == "" || made.Timestamp == "" {
		t.Fatalf("produce: %d %s", status, text)
	}
	if status, text := call(c.Nodes[1], "POST", "/api/messages/produce", `{"name": "John Doe"}`); status != http.StatusBadRequest || !strings.Contains(text, `"error"`) {
		t.Errorf("produce without fields: %d %s", status, text)
	}
	for i, n := range []*harness.Node{c.Nodes[0], c.Nodes[1], c.Nodes[0]} {
		d := consume(n, "")
		if d.Message == nil || d.Message.ID != made.MessageID || d.Message.DeliveryCount != 1 {
			t.Fatalf("look %d: %+v", i, d.Message)
		}
	}
	if d := consume(c.Nodes[1], "?consumer=second"); d.Message != nil {
		t.Errorf("a second reviewer has %+v", d.Message)
	}
	leader := c.Leader()
	leader.Kill()
	followers, _ := c.Followers()
	if hasty == leader {
		hasty.Start()
	}
	harness.Until(t, 20*time.Second, "the time-out", func() error {
		d := consume(hasty, "?consumer=third")
		if d.Message == nil || d.Message.ID != made.MessageID || d.Message.DeliveryCount < 2 {
			return errNotYet
		}
		return nil
	})
	ack := `{"messageId": "` + made.MessageID + `"}`
	if _, text := call(followers[0], "POST", "/api/messages/acknowledge", ack); text != `{"success":true,"acknowledged":1}` {
		t.Errorf("acknowledge: %s", text)
	}
	for _, body := range []string{ack, `{"messageId": "1234567890123-0"}`} {
		if _, text := call(followers[0], "POST", "/api/messages/acknowledge", body); text != `{"success":true,"acknowledged":0}` {
			t.Errorf("acknowledge again: %s", text)
		}
	}
}

// shellBlocks returns a page's blocks of shell commands under each of the headings.
func shellBlocks(t *testing.T, page string, headings ...string) string {
	t.Helper()
	var script strings.Builder
	for _, h := range headings {
		_, section, ok := strings.Cut(page, "## "+h+"\n")
		if !ok {
			t.Fatalf("the page has no section %q", h)
		}
		section, _, _ = strings.Cut(section, "\n##")
		blocks := strings.Split(section, "```")
		for i := 1; i < len(blocks); i += 2 {
			if code, ok := strings.CutPrefix(blocks[i], "sh\n"); ok {
				script.WriteString(code)
			}
		}
	}
	return script.String()
}
