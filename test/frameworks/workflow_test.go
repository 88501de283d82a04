//go:build integration

package frameworks

import (
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// workflowBuilt saves repeated builds with -count.
var workflowBuilt sync.Once

// TestWorkflow runs examples/workflow on a follower and kills the leader while runs are waiting for approval, retrying a step and sleeping.
func TestWorkflow(t *testing.T) {
	t.Parallel()
	const example, orders = "../../examples/workflow", 12
	harness.InstallPackages(t, example)
	workflowBuilt.Do(func() { output(t, nil, "npm", "--prefix", example, "run", "build") })

	c := harness.Start(t, harness.Options{})
	followers, _ := c.Followers()
	node, port := followers[0], strconv.Itoa(harness.FreePorts(t, 1))
	app := harness.StartProcess(t, filepath.Join(t.TempDir(), "log"), example, []string{"PORT=" + port, "VALKEY_URL=" + url(node.Valkey, 0)}, "node", "server.mjs")
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the example printed:\n%s", app.Log())
		}
	})
	printed := func(line string) {
		harness.Until(t, time.Minute, line, func() error {
			if !app.Alive() {
				t.Fatal("the example has ended")
			}
			if !strings.Contains(app.Log(), line) {
				return errors.New("not printed")
			}
			return nil
		})
	}
	printed("listening on")
	client := harness.NewClient("http://127.0.0.1:" + port)
	defer client.Close()
	await := func(method, path string, status int, body string) {
		harness.Until(t, 2*time.Minute, method+" "+path, func() error {
			if a := client.Do(t.Context(), method, path, nil, nil); a.Status != status || string(a.Body) != body {
				return fmt.Errorf("%v", a)
			}
			return nil
		})
	}

	var runs []string
	for i := range orders {
		a := client.Do(t.Context(), "POST", "/orders", nil, strings.NewReader(fmt.Sprintf("book %d", i)))
		if a.Status != http.StatusAccepted {
			t.Fatal(a)
		}
		runs = append(runs, "/orders/"+strings.TrimSpace(string(a.Body)))
	}
	approve := func(runs []string) {
		for _, run := range runs {
			await("POST", run+"/approve", http.StatusNoContent, "")
		}
	}
	approve(runs[:orders/3])
	printed("charged for")
	approve(runs[orders/3 : 2*orders/3])
	// The World has one URL, so its node must survive. It may have become the leader on a busy machine.
	admin := node.NewClient()
	defer admin.Close()
	harness.Until(t, time.Minute, "another node to lead", func() error {
		if leader := c.Leader(); leader != node {
			leader.Kill()
			return nil
		}
		return fmt.Errorf("transfer: %v", admin.Do(t.Context(), "POST", "/v1/cluster/transfer", nil, strings.NewReader("{}")))
	})
	approve(runs[2*orders/3:])

	for i, run := range runs {
		await("GET", run, http.StatusOK, fmt.Sprintf(`{"status":"completed","steps":["reserved book %[1]d","charged for book %[1]d","shipped book %[1]d"]}`, i))
		for _, step := range []string{"reserved", "charged for", "shipped"} {
			if n := strings.Count(app.Log(), fmt.Sprintf("%s book %d\n", step, i)); n != 1 {
				t.Errorf("%s book %d ran %d times", step, i, n)
			}
		}
	}
}
