package swarm

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// A scenario is an installation's shape and the steps that run on it. Its text has the shape in the
// first line and then one step per line:
//
//	shape three
//	publish topic=t1 count=3
//	kill node=leader race=5
//
// Consecutive steps with a topic form a round, in which each topic's steps run in order and the
// topics run concurrently. Any other step waits for the round, unless race gives the milliseconds
// after which it interrupts it. Every subsequence of a scenario is a valid scenario.
type scenario struct {
	shape string
	// pauses seeds the nodes' pauses. It follows the shape, as in "shape three pauses=7".
	pauses string
	steps  []step
}

// uses reports whether a step has the action, and the argument unless that is empty.
func (s scenario) uses(action, argument string) bool {
	return slices.ContainsFunc(s.steps, func(x step) bool { return x.action == action && (argument == "" || x.has(argument)) })
}

// beginsWith reports whether the first step on the installation has the action.
func (s scenario) beginsWith(action string) bool {
	return s.steps[slices.IndexFunc(s.steps, func(x step) bool { return !x.has("topic") })].action == action
}

type step struct {
	action string
	args
}

// args are a step's arguments. Each may be missing.
type args map[string]string

func (a args) has(name string) bool { return a[name] != "" }

func (a args) int(name string) int {
	n, _ := strconv.Atoi(a[name])
	return n
}

func (s step) String() string {
	words := []string{s.action}
	for _, name := range slices.Sorted(maps.Keys(s.args)) {
		at := len(words)
		if name == "topic" {
			at = 1
		}
		words = slices.Insert(words, at, name+"="+s.args[name])
	}
	return strings.Join(words, " ")
}

func (s scenario) String() string {
	var b strings.Builder
	fmt.Fprint(&b, "shape ", s.shape)
	if s.pauses != "" {
		fmt.Fprint(&b, " pauses=", s.pauses)
	}
	fmt.Fprintln(&b)
	for _, step := range s.steps {
		fmt.Fprintln(&b, step)
	}
	return b.String()
}

func parse(text string) (s scenario, err error) {
	for i, line := range strings.Split(text, "\n") {
		words := strings.Fields(line)
		switch {
		case len(words) == 0 || words[0][0] == '#':
		case s.shape == "":
			if seed, ok := strings.CutPrefix(words[len(words)-1], "pauses="); ok {
				s.pauses, words = seed, words[:len(words)-1]
			}
			if len(words) != 2 || words[0] != "shape" || shapes[words[1]].nodes == 0 {
				return s, fmt.Errorf("line %d: want shape and one of %v", i+1, slices.Sorted(maps.Keys(shapes)))
			}
			s.shape = words[1]
		default:
			next, err := parseStep(words)
			if err != nil {
				return s, fmt.Errorf("line %d: %w", i+1, err)
			}
			s.steps = append(s.steps, next)
		}
	}
	if s.shape == "" {
		return s, fmt.Errorf("no shape")
	}
	return s, nil
}

func parseStep(words []string) (step, error) {
	s, a := step{words[0], args{}}, findAction(words[0])
	if a == nil {
		return s, fmt.Errorf("unknown action %q", words[0])
	}
	for _, word := range words[1:] {
		name, value, _ := strings.Cut(word, "=")
		if name != "topic" && !slices.ContainsFunc(a.parameters(), func(p parameter) bool { return p.name == name }) {
			return s, fmt.Errorf("%s has no argument %q", a.name, name)
		}
		s.args[name] = value
	}
	if s.has("topic") != (a.app != nil) {
		return s, fmt.Errorf("%s: the steps of applications need a topic, and no others take one", a.name)
	}
	return s, nil
}

func FuzzScenarioSurvivesPrinting(f *testing.F) {
	for seed := range uint64(10) {
		text := generate(seed, "").String()
		if s, err := parse(text); err != nil || s.String() != text {
			f.Fatalf("seed %d: %v", seed, err)
		}
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if s, err := parse(text); err == nil {
			if again, err := parse(s.String()); err != nil || again.String() != s.String() {
				t.Errorf("%s became %s: %v", s, again, err)
			}
		}
	})
}
