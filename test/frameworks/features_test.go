//go:build integration

package frameworks

import (
	"flag"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

var onValkey = flag.Bool("valkey", false, "run TestFeatures against valkey-server, to tell a driver's fault from Tercet's")

// addresses returns the Valkey addresses of an empty cluster's leader and a follower.
func addresses(t *testing.T) (leader, follower string) {
	if *onValkey {
		address := startValkey(t)
		return address, address
	}
	c := harness.Shared(t)
	followers, first := c.Followers()
	return first.Valkey, followers[0].Valkey
}

// TestFeatures runs each framework twice at once: in database 0 with the worker on a follower, and in database 1 with the producer there.
//
//tier:processes BullMQ
func TestFeatures(t *testing.T) {
	for _, f := range frameworks {
		t.Run(f.name, func(t *testing.T) {
			t.Parallel()
			leader, follower := addresses(t)
			runs := []*drivers{
				startDrivers(t, f, url(leader, 0), url(follower, 0), 1),
				startDrivers(t, f, url(follower, 1), url(leader, 1), 1),
			}
			// Priorities order only the jobs that are waiting when the worker starts.
			for _, d := range runs {
				d.add("low", "high", "plain", "retried")
				d.await("the first jobs to be accepted", func() bool { return d.events["accepted retried"] > 0 })
				d.superviseWorkers()
			}
			for _, d := range runs {
				d.await("the plain job", func() bool { return d.events["ran plain"] > 0 })
				added := time.Now()
				d.add(slices.Concat([]string{"delayed"}, f.more, []string{"periodic"})...)
				d.await("the delayed job", func() bool { return d.events["ran delayed"] > 0 })
				if delay := time.Since(added); delay < time.Second {
					t.Errorf("the delayed job ran after %v", delay)
				}
			}
			for _, d := range runs {
				d.await("the other jobs", func() bool {
					return d.events["ran periodic"] >= 2 && d.events["ran retried"] > 0 && d.events["ran low"] > 0 && len(d.jobsRun(f.more, 1)) == len(f.more)
				})
				for _, pair := range [][2]string{{"ran high", "ran low"}, {"failed retried", "ran retried"}} {
					if first := slices.Index(d.sequence, pair[0]); first < 0 || first > slices.Index(d.sequence, pair[1]) {
						t.Errorf("%q did not precede %q", pair[0], pair[1])
					}
				}
			}
		})
	}
}

// TestBullConcurrency: Bull pipelines one blocking pop per idle handler on a single connection. A job must start while the pops behind
// its own still wait, which here they do for ever.
func TestBullConcurrency(t *testing.T) {
	t.Parallel()
	leader, follower := addresses(t)
	bull := frameworks[slices.IndexFunc(frameworks, func(f framework) bool { return f.name == "Bull" })]
	d := startDrivers(t, bull, url(leader, 0), url(follower, 0), 10, "DRAIN_DELAY=0")
	d.superviseWorkers()
	for _, name := range []string{"1", "2", "3"} {
		d.await("a blocked worker", func() bool { return strings.Contains(ask(follower, "INFO", "clients"), "blocked_clients:1") })
		d.add(name)
		d.await("job "+name, func() bool { return d.events["ran "+name] > 0 })
	}
}

func TestRedisPyLock(t *testing.T) {
	t.Parallel()
	leader, follower := addresses(t)
	output(t, nil, python, "python/lock.py", url(leader, 0), url(follower, 0))
}

// TestHueyLock: Huey gives a lock a lifetime only if INFO names a version that has HEXPIRE.
func TestHueyLock(t *testing.T) {
	t.Parallel()
	leader, follower := addresses(t)
	output(t, nil, append(pypi(t, "python/huey_lock.py"), url(leader, 0), url(follower, 0))...)
}

// copyExample returns a copy of examples/bullmq with the driver's packages, which have the same versions.
func copyExample(t *testing.T) string {
	harness.InstallPackages(t, "bullmq")
	dir := t.TempDir()
	for _, name := range []string{"index.js", "failing.js", "package.json"} {
		text, _ := os.ReadFile(filepath.Join("../../examples/bullmq", name))
		os.WriteFile(filepath.Join(dir, name), text, 0o600)
	}
	modules, _ := filepath.Abs("bullmq/node_modules")
	if err := os.Symlink(modules, filepath.Join(dir, "node_modules")); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestExample(t *testing.T) {
	t.Parallel()
	dir := copyExample(t)
	_, follower := addresses(t)
	got := output(t, []string{"VALKEY_URL=" + url(follower, 0)}, "node", filepath.Join(dir, "index.js"))
	readme, _ := os.ReadFile("../../examples/bullmq/README.md")
	for line := range strings.Lines(got) {
		if !strings.Contains(string(readme), "    "+line) {
			t.Errorf("the README does not show %q", line)
		}
	}
	if n := strings.Count(got, "sent "); n != 3 {
		t.Errorf("%d emails were sent:\n%s", n, got)
	}
}
