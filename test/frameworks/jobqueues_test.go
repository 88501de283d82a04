//go:build integration

package frameworks

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// ownCounts is what a framework says of one queue. Since is the Unix time at which its oldest job began to wait, if that is recorded.
type ownCounts struct {
	wire.JobQueue
	Since float64
}

var doctorOnJobs = map[string][]string{
	"BullMQ": {
		`warn +jobs +bullmq queue "bull:mail" has a job that has waited for (at least )?2h.*waiting: 802, running: 1\)\n`,
		`warn +jobs +bullmq queue "bull:mail" has a growing number of failed jobs: 2 more`,
		`warn +jobs +bullmq queue "bull:stack" .*; it has no worker`,
		`warn +jobs +bullmq queue "bull:limited" .*; it has a rate limit`,
		`ok +jobs +bullmq queue "{app}:jobs:paused" .*; it is paused`,
	},
	"Celery": {`ok +jobs +celery queue "timed" in database 4 has tasks that are due in more than an hour: 1;`},
}

// TestJobQueuesMatchTheFrameworksOwnCounts gives each framework a database, and asks a follower. The programs also use Bull Board and
// Sidekiq's web pages.
func TestJobQueuesMatchTheFrameworksOwnCounts(t *testing.T) {
	harness.InstallPackages(t, "bullmq")
	asynq := filepath.Join(t.TempDir(), "counts")
	output(t, nil, "go", "build", "-C", "asynq", "-o", asynq, "./counts")
	followers, leader := harness.Start(t, harness.Options{}).Followers()
	for db, c := range []struct {
		name, framework string
		argv            []string
	}{
		{"BullMQ", "bullmq", []string{"node", "bullmq/counts.js", "bullmq"}},
		{"Bull", "bull", []string{"node", "bullmq/counts.js", "bull"}},
		{"Sidekiq8", "sidekiq", current(t, "ruby", "sidekiq/counts.rb")},
		{"Sidekiq6", "sidekiq", []string{"ruby", "sidekiq/counts.rb"}},
		{"Celery", "celery", pypi(t, "python/celery_counts.py", "{}")},
		{"CeleryWithOptions", "celery", pypi(t, "python/celery_counts.py",
			`{"global_keyprefix": "shop_", "sep": ":", "priority_steps": [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]}`)},
		{"RQ", "rq", pypi(t, "python/rq_counts.py")},
		{"RQSuspended", "rq", pypi(t, "python/rq_counts.py", "suspend")},
		{"RQWithPrefix", "rq", append([]string{"env", "RQ_KEY_PREFIX={shop}"}, pypi(t, "python/rq_counts.py")...)},
		{"Asynq", "asynq", []string{asynq}},
	} {
		t.Run(c.name, func(t *testing.T) {
			want := askFramework(t, url(leader.Valkey, db), c.argv)
			harness.Until(t, 10*time.Second, "the same counts", func() error {
				var got wire.JobQueues
				text, err := exec.Command(harness.Binary(t), "jobs", "-o", "json", "--server", followers[0].URL()).Output()
				if err := errors.Join(err, json.Unmarshal(text, &got)); err != nil {
					return err
				}
				return compareJobQueues(got, c.framework, db, want)
			})
			compareJobs(t, followers[0], c.framework, db, want)
			if findings := doctorOnJobs[c.name]; findings != nil {
				report := doctor(t, followers[1])
				for _, finding := range findings {
					if !regexp.MustCompile(finding).MatchString(report) {
						t.Errorf("no %s in\n%s", finding, report)
					}
				}
			}
		})
	}
}

// askFramework starts a program that prints "queue JSON" for each queue, and then keeps its jobs running until the test ends.
func askFramework(t *testing.T, url string, argv []string) map[string]ownCounts {
	p := harness.StartProcess(t, filepath.Join(t.TempDir(), "log"), "", []string{"VALKEY_URL=" + url}, argv...)
	t.Cleanup(func() { killGroup(p) })
	harness.Until(t, 20*time.Second, "the framework's counts", func() error {
		if !p.Alive() {
			t.Fatal(p.Log())
		}
		if !strings.Contains(p.Log(), "counted all\n") {
			return errors.New(p.Log())
		}
		return nil
	})
	queues := map[string]ownCounts{}
	for line := range strings.Lines(p.Log()) {
		if text, ok := strings.CutPrefix(line, "queue "); ok {
			var q ownCounts
			if err := json.Unmarshal([]byte(text), &q); err != nil {
				t.Fatal(err)
			}
			t.Log(strings.TrimSpace(text))
			queues[q.Name] = q
		}
	}
	if len(queues) < 3 {
		t.Fatal(p.Log())
	}
	return queues
}

func compareJobQueues(all wire.JobQueues, framework string, db int, want map[string]ownCounts) error {
	found := 0
	for _, got := range all.Queues {
		if got.DB != db {
			continue
		}
		found++
		own := want[got.Name]
		own.Framework, own.DB, own.OldestSeconds, own.OldestIsMinimum = framework, db, got.OldestSeconds, got.OldestIsMinimum
		own.DueAfterTimeout = got.DueAfterTimeout
		if own.Failed != nil { // all have just failed, but RQ keeps one for ever, which has no time
			own.FailedRecently = *own.Failed
			if framework == "rq" {
				own.FailedRecently = min(*own.Failed, 1)
			}
		}
		// Only the queue busy has a worker. BullMQ is left to doctor's report.
		switch {
		case framework != "sidekiq" && framework != "rq":
			own.Obstacle = got.Obstacle
		case own.Waiting != nil && *own.Waiting > 0 && !own.Paused && !strings.HasSuffix(got.Name, ":busy"):
			own.Obstacle = wire.NoWorker
		}
		text, _ := json.Marshal(got)
		if !reflect.DeepEqual(got, own.JobQueue) || got.OldestSeconds == nil {
			return fmt.Errorf("got %s", text)
		}
		// The frameworks report an age, which they subtract from a later time.
		since := float64(all.CountedAt.UnixMilli())/1000 - *got.OldestSeconds
		switch {
		case own.Since != 0 && math.Abs(since-own.Since) > 2:
			return fmt.Errorf("got %s, which has waited since %f", text, since)
		case own.Since == 0 && *got.Waiting > 0 && (!got.OldestIsMinimum || *got.OldestSeconds > time.Hour.Seconds()):
			return fmt.Errorf("got %s for a job without a time", text)
		}
	}
	if found != len(want) {
		return fmt.Errorf("%d queues in database %d, want %d", found, db, len(want))
	}
	return nil
}
