//go:build integration && !portable

package frameworks

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

const (
	jobInterval = 100 * time.Millisecond
	// backlogMax slows a producer down to the pace of its worker.
	backlogMax = 8
	// jobsPerFault take long enough for the sentinels to announce a failover, which a client must survive too.
	jobsPerFault = 20
	// pauseMax, far above the usual pause, bounds that for a killed, silent or frozen node.
	pauseMax = 10 * time.Second
	// cutOffPauseMax is the bound for a leader that its clients still reach, but the other nodes do not.
	cutOffPauseMax = 20 * time.Second
)

// A ledger gives one framework a steady flow of jobs, and records which were accepted and which ran.
type ledger struct {
	*drivers
	framework
	added          []string
	ran            int
	addedAt, ranAt time.Time
	// pause is the longest that a job has taken to be accepted, or the longest time in which none ran.
	pause time.Duration
	// slow is set for a worker that forks for each job.
	slow bool
}

// scaled gives a slow worker a quarter of a number of jobs.
func (l *ledger) scaled(jobs int) int {
	if l.slow {
		return jobs / 4
	}
	return jobs
}

// ledgers run side by side on one cluster.
type ledgers []*ledger

func startLedgers(t *testing.T, recipes []framework, env []string) (all ledgers) {
	unused := url(harness.FreeAddr(t), 0)
	for _, f := range recipes {
		l := &ledger{drivers: startDrivers(t, f, unused, unused, 1, env...), framework: f}
		l.crashing = true
		all = append(all, l)
	}
	for _, l := range all {
		if l.plain {
			l.workers = nil
		}
		l.superviseWorkers()
	}
	return all
}

// jobsRun returns the jobs that have run at least so many times. For a plain client, those are the keys that it has incremented.
func (l *ledger) jobsRun(names []string, times int) []string {
	if !l.plain {
		return l.drivers.jobsRun(names, times)
	}
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return l.events["accepted "+name] < times })
}

func (l *ledger) enter(name string) {
	l.added, l.addedAt = append(l.added, name), time.Now()
	l.add(name)
}

// nextName keeps the keys of plain clients apart.
func (l *ledger) nextName() string {
	if l.plain {
		return l.name + ":" + strconv.Itoa(len(l.added))
	}
	return strconv.Itoa(len(l.added))
}

func (l *ledger) adding() bool {
	return len(l.added) > 0 && l.events["accepted "+l.added[len(l.added)-1]] == 0
}

// poll reads the drivers' events. No process may end, because the clients must reconnect by themselves.
func (l *ledger) poll() {
	l.pause = max(l.pause, time.Since(l.ranAt))
	if l.adding() {
		l.pause = max(l.pause, time.Since(l.addedAt))
	}
	l.read()
	if !l.producer.Alive() || !l.plain && !l.workers[0].Alive() {
		l.t.Fatalf("a process of %s has ended", l.name)
	}
	if ran := len(l.jobsRun(l.added, 1)); ran > l.ran {
		l.ran, l.ranAt = ran, time.Now()
	}
}

// flow adds jobs until each framework has run jobsPerFault new ones.
func (all ledgers) flow() {
	first := make([]int, len(all))
	for i, l := range all {
		first[i] = len(l.added)
	}
	harness.Until(all[0].t, pauseMax, "new jobs to run", func() error {
		var waiting []string
		for i, l := range all {
			l.poll()
			if !l.adding() && time.Since(l.addedAt) >= jobInterval && len(l.added)-l.ran < l.scaled(backlogMax) {
				l.enter(l.nextName())
			}
			if len(l.jobsRun(l.added[first[i]:], 1)) < l.scaled(jobsPerFault) {
				waiting = append(waiting, l.name)
			}
		}
		if waiting != nil {
			return fmt.Errorf("too few in %v", waiting)
		}
		return nil
	})
}

// survive injects a fault while jobs flow. They must flow again, although it lasts.
// For each framework, it returns the signs of a failed command: the drivers' errors, and the jobs that ran twice.
func (all ledgers) survive(fault string, inject func()) (failures map[string][]string) {
	all.flow()
	printed, first := make([]int, len(all)), make([]int, len(all))
	for i, l := range all {
		l.pause, printed[i], first[i] = 0, len(l.others), max(len(l.added)-backlogMax, 0)
	}
	inject()
	all.flow()
	failures = map[string][]string{}
	var pauses []string
	for i, l := range all {
		pauses = append(pauses, fmt.Sprintf("%s %.1f", l.name, l.pause.Seconds()))
		signs := slices.Concat(l.others[printed[i]:], l.jobsRun(l.added[first[i]:], 2))
		signs = slices.DeleteFunc(signs, isPoolLog)
		if len(signs) > 0 {
			failures[l.name] = signs
		}
	}
	all[0].t.Logf("%s, pauses in seconds: %s", fault, strings.Join(pauses, ", "))
	return failures
}

// checkPauses fails the test if the last fault has stopped a framework for longer than limit.
func (all ledgers) checkPauses(fault string, limit time.Duration) {
	for _, l := range all {
		if l.pause > limit {
			l.t.Errorf("%s: %s paused for %v", fault, l.name, l.pause)
		}
	}
}

// isPoolLog reports whether a line is from go-redis, which logs each change of its sentinel, or from Redisson about a node that is down.
// Their drivers report a failed command themselves.
func isPoolLog(line string) bool {
	return strings.HasPrefix(line, "redis: ") || strings.Contains(line, " SentinelConnectionManager: ")
}

// settle waits until every job has run. The last two use the connections of the schedulers and of Celery's result backend.
func (all ledgers) settle() {
	for _, l := range all {
		l.enter("delayed")
		l.enter("result")
	}
	harness.Until(all[0].t, pauseMax, "every job", func() error {
		missing := map[string][]string{}
		for _, l := range all {
			l.poll()
			if !l.adding() && l.ran == len(l.added) {
				continue
			}
			missing[l.name] = slices.DeleteFunc(slices.Clone(l.added), func(name string) bool { return l.events["ran "+name] > 0 })
			if l.restart && l.ready && time.Since(l.lastEvent) >= idleAfter {
				l.killWorkers()
				l.superviseWorkers()
			}
		}
		if len(missing) > 0 {
			return fmt.Errorf("these have not run: %v", missing)
		}
		return nil
	})
	for _, l := range all {
		for _, line := range l.others {
			if strings.Contains(line, "raised unexpected") { // Celery has marked a job as failed
				l.t.Errorf("%s: %s", l.name, line)
			}
		}
		l.t.Logf("%s: %d jobs ran, %d more than once", l.name, len(l.added), len(l.jobsRun(l.added, 2)))
	}
}
