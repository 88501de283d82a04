//go:build integration

package frameworks

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// TestRetryIsTheLibrarysOwn sends Tercet's retries to a follower.
func TestRetryIsTheLibrarysOwn(t *testing.T) {
	harness.InstallPackages(t, "bullmq")
	followers, leader := harness.Start(t, harness.Options{}).Followers()
	for db, c := range []struct {
		name     string
		argv     []string
		versions int
	}{
		{"BullMQ", []string{"node", "bullmq/retry.js"}, 6},
		{"Sidekiq8", current(t, "ruby", "sidekiq/retry.rb"), 1},
		{"Sidekiq6", []string{"ruby", "sidekiq/retry.rb"}, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			said := output(t, []string{"VALKEY_URL=" + url(leader.Valkey, db)}, append(c.argv, harness.Binary(t), followers[0].URL())...)
			t.Log(said)
			if strings.Count(said, "compared ") != c.versions {
				t.Errorf("want %d versions", c.versions)
			}
		})
	}
}

// TestFailedJobsPage runs the commands of docs/failed-jobs.md on the example's jobs.
//
//tier:processes
func TestFailedJobsPage(t *testing.T) {
	n := harness.Start(t, harness.Options{Nodes: 1}).Nodes[0]
	example := harness.StartProcess(t, filepath.Join(t.TempDir(), "log"), "", []string{"VALKEY_URL=" + url(n.Valkey, 0)}, "node", filepath.Join(copyExample(t), "failing.js"))
	t.Cleanup(func() { killGroup(example) })
	await := func(text string, times int) {
		harness.Until(t, time.Minute, text, func() error {
			if strings.Count(example.Log(), text) != times {
				return errors.New(example.Log())
			}
			return nil
		})
	}
	await("has failed", 2)
	page, _ := os.ReadFile("../../docs/failed-jobs.md")
	timeless := func(text string) string { return regexp.MustCompile(`\d+-\d+-\d+T\S+`).ReplaceAllString(text, "") }
	commands := regexp.MustCompile(`(?m)^(?:\$ )?tercet (job [^#\n]+)`).FindAllStringSubmatch(string(page), -1)
	wants := []string{"", `{"to":"bob@example.org"}`, "failing.js:", "1 retried", "would be retried: 1; to retry them, add --confirm bull:mail", "1 retried"}
	if len(commands) != len(wants) {
		t.Fatal(commands)
	}
	for i, command := range commands {
		said, _ := exec.Command(harness.Binary(t), append(strings.Fields(command[1]), "--server", n.URL())...).CombinedOutput()
		if !bytes.Contains(said, []byte(wants[i])) || i == 0 && !strings.Contains(timeless(string(page)), command[1]+"\n"+timeless(string(said))+"```") {
			t.Errorf("%s: %s", command[1], said)
		}
	}
	await("sent welcome", 3)
}

// askJobs runs a subcommand of tercet job.
func askJobs(t *testing.T, n *harness.Node, db int, words ...string) (jobs []wire.Job) {
	t.Helper()
	var said bytes.Buffer
	cmd := exec.Command(harness.Binary(t), slices.Concat([]string{"job"}, words, []string{"--db", strconv.Itoa(db), "-o", "json", "--server", n.URL()})...)
	cmd.Stderr = &said
	text, err := cmd.Output()
	if err != nil || strings.Contains(said.String(), "warning") {
		t.Fatal(words, err, said.String())
	}
	for line := range bytes.Lines(text) {
		jobs = append(jobs, wire.Job{})
		if err := json.Unmarshal(line, &jobs[len(jobs)-1]); err != nil {
			t.Fatal(err)
		}
	}
	return jobs
}

// sampleJobs has some jobs that each framework's program adds. Stack is a part of the stack, and Refusal.Command the start of the command.
var sampleJobs = map[string][]wire.Job{
	"bullmq": {
		{State: "failed", Name: "job", Arguments: "{}", Attempts: new(int64(1)), Error: "no", Stack: "counts.js"},
		{State: "delayed", Name: "job", Arguments: "{}", Attempts: new(int64(1)), Error: "later", Stack: "counts.js"},
	},
	"bull": {{State: "failed", Name: "__default__", Arguments: "{}", Attempts: new(int64(1)), Error: "no", Stack: "counts.js", Refusal: &wire.JobRefusal{Command: "await"}}},
	"sidekiq": {
		{State: "failed", Name: "Job", Arguments: `["fail"]`, Attempts: new(int64(1)), Error: "RuntimeError: no"},
		{State: "running", Name: "Job", Arguments: `["run"]`, Attempts: new(int64(0))},
	},
	"celery": {
		{State: "waiting", Name: "job", Arguments: `{"args":["Müller"],"kwargs":{"n":1}}`, Attempts: new(int64(0))},
		{State: "waiting", Name: "job", Arguments: `['pickled'] {}`, Attempts: new(int64(0))},
		{State: "delayed", Name: "job", Arguments: `{"args":[],"kwargs":{}}`, Attempts: new(int64(0))},
	},
	"rq": {
		{State: "failed", Name: "math.sqrt", Arguments: "(-1)", Error: "ValueError: expected a nonnegative input, got -1.0", Stack: "Traceback", Refusal: &wire.JobRefusal{Command: "rq requeue"}},
		{State: "running", Name: "time.sleep", Arguments: "(3600)"},
		{State: "delayed", Name: "math.sqrt", Arguments: `{"args":["Müller"],"kwargs":{}}`},
	},
	"asynq": {
		{State: "failed", Name: "fail", Arguments: `{"n":1}`, Attempts: new(int64(1)), Error: "no", Refusal: &wire.JobRefusal{Command: "asynq task run --queue busy --id"}},
		{State: "delayed", Name: "fail", Arguments: `{"n":1}`, Attempts: new(int64(1)), Error: "no"},
	},
}

// compareJobs checks that each state lists as many jobs as the framework counts, and that the samples can be found and shown.
func compareJobs(t *testing.T, n *harness.Node, framework string, db int, want map[string]ownCounts) {
	missing := slices.Clone(sampleJobs[framework])
	for name, own := range want {
		listed := map[string]int64{}
		for _, j := range askJobs(t, n, db, "list", name, "--max", "0") {
			listed[j.State]++
			at := map[string]time.Time{"failed": j.FailedAt, "running": j.StartedAt, "delayed": j.DueAt}[j.State]
			if j.State != "waiting" && time.Since(at).Abs() > 3*time.Hour && (framework != "asynq" || j.State != "running") {
				t.Errorf("%s: the time of %+v is wrong", name, j)
			}
			missing = slices.DeleteFunc(missing, func(sample wire.Job) bool {
				if j.State != sample.State || j.Name != sample.Name || j.Arguments != sample.Arguments || j.Error != sample.Error {
					return false
				}
				shown := askJobs(t, n, db, "show", name, j.ID)[0]
				if (shown.Attempts == nil) != (sample.Attempts == nil) || shown.Attempts != nil && *shown.Attempts != *sample.Attempts ||
					!strings.Contains(shown.Stack, sample.Stack) || sample.Refusal != nil && !strings.HasPrefix(shown.Refusal.Command, sample.Refusal.Command) {
					t.Errorf("%s: got %+v, want %+v", name, shown, sample)
				}
				return true
			})
		}
		for state, count := range map[string]*int64{"failed": own.Failed, "running": own.Running, "delayed": own.Delayed, "waiting": own.Waiting} {
			if count != nil && listed[state] != *count {
				t.Errorf("%s: %d jobs are listed as %s, want %d", name, listed[state], state, *count)
			}
		}
	}
	if len(missing) > 0 {
		t.Errorf("not listed: %+v", missing)
	}
}
