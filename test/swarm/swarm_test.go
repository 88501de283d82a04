// Package swarm tests the whole product with random scenarios. It drives real nodes through HTTP,
// the Valkey port and the CLI, and judges them by a model of docs/guarantees.md.
// docs/development/testing.md says how to run and extend it.
package swarm

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/semaphore"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

var (
	minutes    = flag.Float64("minutes", -1, "play scenarios for this long; 0 runs one")
	onlyShapes = flag.String("shape", "", "use only these shapes, separated by commas")
	nodesMax   = flag.Int("nodes", 8*runtime.GOMAXPROCS(0), "run scenarios at once until they have this many nodes")
	shrinkTime = flag.Duration("shrink", 3*time.Minute, "time for shrinking the first violation of each rule")
	firstOnly  = flag.Bool("first", false, "end all scenarios at the first violation; use it with -shrink 0")
	outDir     = flag.String("out", "", "directory for the scenarios that fail and their traces; with it, TestReplay shrinks too")
	replay     = flag.String("replay", "testdata/*.txt", "the scenarios of TestReplay")
	trace      = flag.Bool("requests", false, "print the trace: every request, and the nodes' logs after a violation")
)

func TestMain(m *testing.M) { harness.Main(m) }

var nodesFree = sync.OnceValue(func() *semaphore.Weighted { return semaphore.NewWeighted(int64(*nodesMax)) })

// reserve waits until the machine has room for a scenario. Its clients count as one node.
func reserve(t *testing.T, s scenario) (release func()) {
	n := int64(min(*nodesMax, shapes[s.shape].clusters*shapes[s.shape].nodes+1))
	if err := nodesFree().Acquire(t.Context(), n); err != nil {
		t.Fatal(err)
	}
	return func() { nodesFree().Release(n) }
}

// TestSwarm runs the scenarios of consecutive seeds.
func TestSwarm(t *testing.T) {
	if *minutes < 0 {
		t.Skip("run `make swarm`")
	}
	allowed := strings.Split(*onlyShapes, ",")
	for _, shape := range allowed {
		if _, ok := shapes[shape]; !ok && shape != "" {
			t.Fatalf("unknown shape %q", shape)
		}
	}
	c := &campaign{t: t, shrinks: *shrinkTime > 0}
	defer c.finish()
	if *minutes > 0 {
		c.end = time.Now().Add(time.Duration(*minutes * float64(time.Minute)))
	}
	for seed := harness.Seed(t); ; seed++ {
		c.start(seed, allowed[seed%uint64(len(allowed))])
		if time.Now().After(c.end) || halted.Load() {
			return
		}
	}
}

// TestFixedSeeds runs one scenario of each shape, all at once. With the audits it takes two minutes.
//
//tier:processes
func TestFixedSeeds(t *testing.T) {
	testenv.Integration(t)
	c := &campaign{t: t}
	read := func(name string) scenario {
		text, err := os.ReadFile("testdata/" + name + ".txt")
		if err != nil {
			t.Fatal(err)
		}
		s, err := parse(string(text))
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	// This one runs alone. Beside ten other clusters, a failover can outlast the connector's patience with a write.
	c.run(0, read("faults-under-a-connector"))
	c.end = time.Now().Add(90 * time.Second)
	// Few generated scenarios end with a dead letter that must have a notice, or get to real workers or a key's order in time.
	for _, name := range []string{"notices-through-failovers", "silent-nodes-under-workers", "returned-in-order"} {
		s := read(name)
		c.running.Go(func() { c.run(0, s) })
	}
	for i, shape := range slices.Sorted(maps.Keys(shapes)) {
		seed := uint64(i)
		for shape == "small-cells" && !generate(seed, shape).beginsWith("isolate") { // few scenarios get to that rule in time
			seed += uint64(len(shapes))
		}
		c.running.Go(func() { c.run(seed, generate(seed, shape)) })
	}
	c.finish()
	if unchecked := c.checks.unchecked(); len(unchecked) > 0 {
		t.Errorf("these rules had nothing to check: %v", unchecked)
	}
}

// A campaign runs scenarios side by side, because each spends much of its time waiting.
type campaign struct {
	t *testing.T
	// end, if set, is when the running scenarios skip to their audit.
	end     time.Time
	shrinks bool
	running sync.WaitGroup
	shrunk  sync.Map // of rules
	covered coverage
	checks  tally
}

func (c *campaign) start(seed uint64, shape string) {
	s := generate(seed, shape)
	release := reserve(c.t, s)
	c.running.Go(func() {
		defer release()
		if !passed(c.end) && !halted.Load() {
			c.run(seed, s)
		}
	})
}

func passed(end time.Time) bool { return !end.IsZero() && time.Now().After(end) }

func (c *campaign) run(seed uint64, s scenario) {
	t, began := c.t, time.Now()
	r := run(t, s, c.end)
	t.Logf("seed %d, shape %s: %d steps, %d publishes and %d deliveries in %v", seed, s.shape, r.played,
		r.published, r.delivered, time.Since(began).Round(time.Second))
	if r.delivered == 0 && r.played == len(s.steps) && !r.Failed() && !halted.Load() {
		t.Errorf("seed %d: nothing was delivered, so the run proves nothing", seed)
	}
	s.steps = s.steps[:r.played]
	c.covered.add(s)
	for rule, n := range r.checks.counts {
		c.checks.add(rule, n)
	}
	saveTrace(t, fmt.Sprint(seed), r)
	for _, v := range r.violations {
		short := s
		if _, done := c.shrunk.LoadOrStore(v.rule, true); c.shrinks && !done {
			short, v = shrinkViolation(t, s, v)
		}
		// The violation comes last, because a long scenario may be cut from the top of a log.
		t.Errorf("%s\nseed %d, shape %s: %v", save(t, fmt.Sprintf("%s-%d.txt", v.rule, seed), short, v), seed, s.shape, v)
	}
}

func (c *campaign) finish() {
	c.running.Wait()
	c.t.Log(&c.covered)
	c.t.Log(&c.checks)
}

func shrinkViolation(t *testing.T, s scenario, v violation) (scenario, violation) {
	end := time.Now().Add(*shrinkTime)
	s = shrink(s, v.topic, func(candidate scenario) bool {
		if time.Now().After(end) {
			return false
		}
		found := run(t, candidate, time.Time{}).violations
		i := slices.IndexFunc(found, func(other violation) bool { return other.rule == v.rule })
		if i >= 0 {
			v = found[i]
		}
		return i >= 0
	})
	return s, v
}

// save writes a scenario to -out and says how to replay it. Without -out it returns the scenario.
func save(t *testing.T, name string, s scenario, v violation) string {
	if *outDir == "" {
		return s.String()
	}
	path := write(t, name, "# "+strings.ReplaceAll(v.String(), "\n", "\n# ")+"\n"+s.String())
	return fmt.Sprintf("%d steps: make swarm REPLAY=%s", len(s.steps), path)
}

// saveTrace keeps the trace of a failure, which may be a race that no replay repeats.
func saveTrace(t *testing.T, name string, r *verdict) {
	if *outDir != "" && r.Failed() {
		write(t, name+".log", r.trace.String())
	}
}

func write(t *testing.T, name, text string) (path string) {
	path = filepath.Join(*outDir, name)
	if err := cmp.Or(os.MkdirAll(*outDir, 0o755), os.WriteFile(path, []byte(text), 0o644)); err != nil {
		t.Error(err)
	}
	return path
}

// TestReplay runs the kept scenarios.
func TestReplay(t *testing.T) {
	testenv.Integration(t)
	files, _ := filepath.Glob(*replay)
	if len(files) == 0 {
		t.Fatalf("no scenario matches %s", *replay)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			t.Parallel()
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			s, err := parse(string(text))
			if err != nil {
				t.Fatalf("%s: %v", file, err)
			}
			defer reserve(t, s)()
			r := run(t, s, time.Time{})
			t.Log(&r.checks)
			saveTrace(t, filepath.Base(t.Name()), r)
			for _, v := range r.violations {
				t.Error(v)
				if *outDir != "" {
					short, v := shrinkViolation(t, s, v)
					t.Log(save(t, v.rule+"-"+filepath.Base(file), short, v))
				}
			}
		})
	}
}
