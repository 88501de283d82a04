//go:build integration

package frameworks

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// The databases of TestDeadAndSlowWorkers.
const (
	healthyDB = iota
	deadDB
	slowDB
)

// Each framework takes over a minute, after which a job is overdue.
func TestDeadAndSlowWorkers(t *testing.T) {
	for _, f := range frameworks {
		t.Run(f.name, func(t *testing.T) { t.Parallel(); testThreeWorkers(t, f) })
	}
}

func testThreeWorkers(t *testing.T, f framework) {
	n, began := harness.Start(t, harness.Options{Nodes: 1}).Leader(), time.Now()
	start := func(db int, jobs ...string) *drivers {
		d := startDrivers(t, f, url(n.Valkey, db), url(n.Valkey, db), 1)
		d.superviseWorkers()
		d.add(jobs...)
		d.await(f.name+"'s jobs", func() bool { return d.events["ran "+jobs[0]] > 0 && d.events["accepted "+jobs[len(jobs)-1]] > 0 })
		return d
	}
	list := func(db int) (queues wire.JobQueues) {
		c := n.NewClient()
		defer c.Close()
		answer := c.Do(t.Context(), "GET", fmt.Sprint("/v1/job-queues?db=", db), nil, nil)
		if json.Unmarshal(answer.Body, &queues) != nil || len(queues.Queues) == 0 {
			t.Fatalf("%s, database %d: %s", f.name, db, answer.Body)
		}
		return queues
	}

	start(healthyDB, "1", "periodic", "delayed", "retried")
	dead := start(deadDB, "1", "periodic")
	dead.killWorkers()
	dead.add("delayed")
	var backlog []string
	for i := range 300 {
		backlog = append(backlog, fmt.Sprint("slow", i))
	}
	slow := start(slowDB, backlog...)

	for _, db := range []int{deadDB, slowDB} {
		harness.Until(t, 2*time.Minute, "an age of a minute", func() error {
			queues := list(db)
			q := queues.Queues[0]
			// Celery keeps a delayed task in its list until a worker takes it.
			if q.OldestSeconds == nil || *q.OldestSeconds <= 60 || db == deadDB && f.name != "Celery" && q.Overdue == 0 {
				return fmt.Errorf("database %d: %+v", db, q)
			}
			if *q.OldestSeconds > time.Since(began).Seconds() || *queues.Depth < max(*q.Waiting+q.Overdue, 1) {
				t.Errorf("database %d has the age %v and depth %d", db, *q.OldestSeconds, *queues.Depth)
			}
			return nil
		})
	}
	slow.read()
	if slow.events["ran slow10"] == 0 {
		t.Error("the slow worker has stopped")
	}
	out, _ := exec.Command(harness.Binary(t), "doctor", "--stuck-after", "1m", "--server", n.URL()).CombinedOutput()
	report := string(out)
	if !strings.Contains(report, "in database 1 has a job") || !strings.Contains(report, "in database 2 has a job") ||
		strings.Contains(report, `" has a job`) || list(healthyDB).Queues[0].Overdue > 0 {
		t.Errorf("want warnings of the dead and the slow worker only:\n%s", report)
	}
}
