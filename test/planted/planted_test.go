// Package planted is a mutation test of the swarm and the differential tests. Each patch in testdata
// is a bug that they should find. docs/development/testing.md has the method and the score.
package planted

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

var (
	minutes  = flag.Float64("minutes", 0, "search for each bug this long, not counting builds and controls")
	onlyBugs = flag.String("bugs", "", "plant only these bugs, separated by commas; a+b plants two in one build")
)

// A suite gets a share of a bug's time. Its search returns the rule or test that found the bug, or "".
type suite struct {
	name   string
	share  float64
	search func(tr *trial, until time.Duration) string
}

// suitesFor returns the suites in the order for a bug's area.
func suitesFor(t *testing.T, bug string) []suite {
	differential := suite{"differential", 0.2, (*trial).differential}
	swarm := func(shapes string) suite {
		return suite{"swarm", 0.8, func(tr *trial, until time.Duration) string { return tr.swarm(shapes, until) }}
	}
	switch area, _, _ := strings.Cut(bug, "-"); area {
	case "log":
		return []suite{swarm("three"), differential}
	case "leases", "push":
		return []suite{swarm("one,three"), differential}
	case "keys", "pipelines":
		return []suite{differential, swarm("one,three")}
	case "cells":
		return []suite{swarm("small-cells"), differential}
	}
	t.Fatalf("%q does not begin with a known area", bug)
	return nil
}

// TestPlanted prints which suite finds each bug. It fails if a build or a control does, and not for a
// bug that survives.
func TestPlanted(t *testing.T) {
	if *minutes <= 0 {
		t.Skip("run `make planted`")
	}
	bugs := allBugs(t)
	if *onlyBugs != "" {
		bugs = strings.Split(*onlyBugs, ",")
	}
	const row = "%-24s %-13s %-30s %v\n"
	table := fmt.Sprintf(row, "bug", "found by", "rule or test", "after")
	limit, clean, score := time.Duration(*minutes*float64(time.Minute)), newBuild(t), 0
	for _, bug := range bugs {
		by, finding, spent := "error", "", time.Duration(0)
		t.Run(bug, func(t *testing.T) {
			tr := &trial{T: t, clean: clean, planted: newBuild(t, strings.Split(bug, "+")...), out: inModule(t, "bin/planted/"+bug)}
			by, finding = tr.search(suitesFor(t, bug), limit)
			spent = tr.spent
		})
		if finding != "" && spent <= limit {
			score++
		}
		table += fmt.Sprintf(row, bug, by, finding, spent.Round(time.Second))
	}
	fmt.Printf("\n%s\n%d of %d found within %v each\n", table, score, len(bugs), limit)
}

// A build is the source with some bugs, and the directory of its binaries.
type build struct{ overlay, dir string }

func newBuild(t *testing.T, bugs ...string) build { return build{overlay(t, bugs), t.TempDir()} }

const product = "cmd/tercet"

// binary returns the product or a package's test binary, which it compiles on first use.
func (b build) binary(t *testing.T, pkg string) string {
	path := filepath.Join(b.dir, filepath.Base(pkg))
	if _, err := os.Stat(path); err == nil {
		return path
	}
	args := []string{"test", "-c", "-vet=off", "-tags=integration"}
	if pkg == product {
		args = []string{"build"}
	}
	args = append(args, "-ldflags=-s -w", "-overlay", b.overlay, "-o", path, inModule(t, pkg))
	if output, err := exec.Command("go", args...).CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v\n%s", pkg, err, output)
	}
	return path
}

// A trial is the search for one bug.
type trial struct {
	*testing.T
	clean, planted build
	out            string // the directory for output and failing scenarios
	spent          time.Duration
}

func (tr *trial) search(suites []suite, limit time.Duration) (by, finding string) {
	check(tr.T, os.MkdirAll(tr.out, 0o755))
	var until time.Duration
	for _, s := range suites {
		for until += time.Duration(s.share * float64(limit)); tr.spent < until; {
			finding = s.search(tr, until)
			if finding != "" {
				return s.name, finding
			}
		}
	}
	return "none", ""
}

// run runs a package's tests on a build, and keeps their output. A failure of the clean build is an error.
func (tr *trial) run(b build, pkg, seed string, args ...string) (output []byte, failed bool) {
	tests, env := b, append(os.Environ(), "TERCET_SEED="+seed)
	if pkg == swarmPackage {
		tests, env = tr.clean, append(env, "TERCET_TEST_BINARY="+b.binary(tr.T, product))
	}
	cmd := exec.Command(tests.binary(tr.T, pkg), append(args, "-test.v", "-test.failfast")...)
	cmd.Dir, cmd.Env = inModule(tr.T, pkg), env
	began := time.Now()
	output, err := cmd.CombinedOutput()
	log := filepath.Join(tr.out, began.Format("150405-")+filepath.Base(pkg))
	if b == tr.planted {
		tr.spent += time.Since(began)
	} else {
		log += "-control"
		if err != nil {
			tr.Errorf("the clean build fails too (%v): see %s.log", err, log)
		}
	}
	check(tr.T, os.WriteFile(log+".log", output, 0o644))
	return output, err != nil
}

var (
	failedTest = regexp.MustCompile(`(?s)(?:.*TERCET_SEED=(\d+))?.*\n--- FAIL: (\w+)`)
	violation  = regexp.MustCompile(`(?s)seed \d+: ([\w-]+)(?: \w+)?: .*?REPLAY=([^\n]+)`)
)

// differential runs the comparisons with real servers once, with fresh seeds.
func (tr *trial) differential(until time.Duration) string {
	for _, pkg := range []string{"compat", "engine/kv", "compat/internal/lua/script"} {
		if tr.spent >= until {
			break
		}
		output, failed := tr.run(tr.planted, pkg, "random", "-test.timeout=10m", "-test.run=^TestDifferential|(On|Match|As)Valkey$")
		if !failed {
			continue
		}
		match := tr.cause(failedTest, output)
		seed, name := match[1], match[2]
		if _, failed := tr.run(tr.clean, pkg, seed, "-test.timeout=10m", "-test.run=^"+name+"$"); !failed {
			tr.Logf("TERCET_SEED=%s: %s fails in %s", seed, name, pkg)
			return filepath.Base(pkg) + "." + name
		}
	}
	return ""
}

const swarmPackage = "test/swarm"

// swarm runs fresh scenarios until the first violation.
func (tr *trial) swarm(shapes string, until time.Duration) string {
	output, failed := tr.run(tr.planted, swarmPackage, "random", "-test.run=^TestSwarm$", "-first", "-shrink=0", "-out", tr.out,
		"-shape", shapes, "-minutes", fmt.Sprint((until - tr.spent).Minutes()))
	if !failed {
		return ""
	}
	match := tr.cause(violation, output)
	tr.Log(match[0])
	if _, failed := tr.run(tr.clean, swarmPackage, "", "-test.run=^TestReplay$", "-shrink=0", "-out", tr.out, "-replay", match[2]); failed {
		return ""
	}
	return match[1]
}

// cause finds the first failure in a suite's output.
func (tr *trial) cause(pattern *regexp.Regexp, output []byte) []string {
	match := pattern.FindStringSubmatch(string(output))
	if match == nil {
		tr.Fatalf("the suite failed without naming a rule or test:\n%s", output)
	}
	return match
}
