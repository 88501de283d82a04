package swarm

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// A violation is a broken guarantee. Violations of one rule count as the same while shrinking.
type violation struct{ rule, topic, text string }

func (v violation) String() string { return strings.TrimSpace(v.rule+" "+v.topic) + ": " + v.text }

// A verdict collects the first violation of each rule. It is also the harness's testing.TB, so that
// a node that panics or never gets ready is a violation, and the campaign goes on.
type verdict struct {
	testing.TB
	mu                           sync.Mutex
	violations                   []violation
	cleanups                     []func()
	trace                        strings.Builder
	checks                       tally
	played, published, delivered int
}

// halted is set by the first violation under -first.
var halted atomic.Bool

func (r *verdict) report(rule, topic, format string, args ...any) {
	v := violation{rule, topic, fmt.Sprintf(format, args...)}
	listed, _, _ := strings.Cut(strings.Replace(rule, "valkey-", "valkey ", 1), " ")
	r.checks.add(listed, 0) // so that each negative control proves that its rule is listed
	r.Logf("VIOLATION %v", v)
	halted.Store(*firstOnly)
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.ContainsFunc(r.violations, func(old violation) bool { return old.rule == rule }) {
		r.violations = append(r.violations, v)
	}
}

func (r *verdict) Errorf(format string, args ...any) { r.report("nodes", "", format, args...) }
func (r *verdict) Fatalf(format string, args ...any) { r.Errorf(format, args...); runtime.Goexit() }
func (r *verdict) Error(args ...any)                 { r.Errorf("%s", fmt.Sprint(args...)) }
func (r *verdict) Fatal(args ...any)                 { r.Fatalf("%s", fmt.Sprint(args...)) }
func (r *verdict) Cleanup(f func())                  { r.cleanups = append(r.cleanups, f) }

func (r *verdict) Failed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.violations) > 0
}

func (r *verdict) Logf(format string, args ...any) {
	line := fmt.Sprintln(time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...))
	r.mu.Lock()
	defer r.mu.Unlock()
	r.trace.WriteString(line)
	if *trace {
		fmt.Print(line)
	}
}

// run plays a scenario on a new installation, heals that, and audits every topic. It skips the
// steps that are left at end, if that is set.
func run(t *testing.T, s scenario, end time.Time) *verdict {
	r := &verdict{TB: t}
	r.judge(func() {
		w := newWorld(r, s)
		w.play(s.steps, end)
		w.heal(nil)
		if !halted.Load() {
			w.audit()
		}
	})
	return r
}

// judge runs f in a goroutine that Fatalf can end, and cleans up.
func (r *verdict) judge(f func()) {
	var playing sync.WaitGroup
	playing.Go(f)
	playing.Wait()
	r.cleanUp()
}

func (r *verdict) cleanUp() {
	for _, cleanup := range slices.Backward(r.cleanups) {
		cleanup()
	}
}

// stallTime is how long a round may take during an accident. A topic's remaining steps then join the
// next round. If most topics stall in two rounds, the accidents end: more timeouts would only cost time.
const stallTime = 3 * time.Second

func (w *world) play(steps []step, end time.Time) {
	var stalls atomic.Int32
	var running sync.WaitGroup
	defer running.Wait()
	round := func() {
		w.eachApp(func(a *app) {
			if !a.playRound() {
				stalls.Add(1)
			}
		})
	}
	for _, s := range steps {
		if passed(end) || halted.Load() {
			break
		}
		w.played++
		switch action := findAction(s.action); {
		case !action.fits(w.shape):
		case action.app != nil:
			a := w.apps[s.args["topic"]]
			a.steps = append(a.steps, s)
		default:
			running.Go(round)
			if s.has("race") && !action.alone {
				time.Sleep(time.Duration(s.int("race")) * time.Millisecond)
			} else {
				running.Wait()
			}
			w.Logf("%v", s)
			action.world(w, s.args)
			running.Wait()
			if int(stalls.Load()) > len(w.apps) {
				w.heal(nil)
			}
			if !w.disturbed.Load() {
				stalls.Store(0)
			}
		}
	}
	round()
	w.heal(nil)
	round()
}

// playRound runs the topic's waiting steps, and reports whether it did so without stalling.
func (a *app) playRound() bool {
	defer a.tryRevoked()
	defer a.awaitRelease(auditTime)
	for began := time.Now(); len(a.steps) > 0; {
		s := a.steps[0]
		a.steps, a.via = a.steps[1:], s.int("via")
		a.w.Logf("%v", s)
		findAction(s.action).app(a, s.args)
		if s.has("traffic") {
			a.traffic(s.int("traffic"))
		}
		if a.w.disturbed.Load() && time.Since(began) > stallTime {
			return false
		}
	}
	return true
}
