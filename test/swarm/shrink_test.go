package swarm

import (
	"maps"
	"reflect"
	"slices"
	"testing"
)

// shrink removes steps and then arguments for as long as the scenario still fails. topic is the
// one that the violation named, if any.
func shrink(s scenario, topic string, fails func(scenario) bool) scenario {
	try := func(candidate scenario) bool {
		ok := !reflect.DeepEqual(candidate, s) && fails(candidate)
		if ok {
			s = candidate
		}
		return ok
	}
	without := func(drop func(step) bool) bool {
		return try(scenario{s.shape, s.pauses, slices.DeleteFunc(slices.Clone(s.steps), drop)})
	}
	// These come first because they make every later attempt quicker.
	without(func(x step) bool { return x.has("topic") && x.args["topic"] != topic })
	without(func(x step) bool { return !x.has("topic") && x.action != "advance" })
	if s.pauses != "" {
		try(scenario{s.shape, "", s.steps})
	}
	if !try(scenario{"one", s.pauses, s.steps}) && s.shape == "cells" {
		try(scenario{"small-cells", s.pauses, s.steps})
	}

	for size := len(s.steps); size > 1; {
		size = (size + 1) / 2
		for end := len(s.steps); end > 0; end -= size {
			try(scenario{s.shape, s.pauses, slices.Delete(slices.Clone(s.steps), max(0, end-size), end)})
		}
	}
	names := args{}
	for _, x := range s.steps {
		maps.Copy(names, x.args)
	}
	delete(names, "topic")
	for _, name := range slices.Sorted(maps.Keys(names)) {
		steps := slices.Clone(s.steps)
		for i := range steps {
			steps[i].args = maps.Clone(steps[i].args)
			delete(steps[i].args, name)
		}
		try(scenario{s.shape, s.pauses, steps})
	}
	return s
}

func TestShrinkKeepsOnlyTheCause(t *testing.T) {
	s := generate(1, "three")
	s.steps = slices.Insert(s.steps, 200, step{"kill", args{"node": "77", "race": "5"}})
	s.steps = slices.Insert(s.steps, 20, step{"publish", args{"topic": "t1", "count": "77", "key": "k"}})
	got := shrink(s, "t1", func(s scenario) bool {
		has := func(name string) bool {
			return slices.ContainsFunc(s.steps, func(x step) bool { return x.int(name) == 77 })
		}
		return s.shape == "three" && has("node") && has("count")
	})
	if want := "shape three\npublish topic=t1 count=77\nkill node=77\n"; got.String() != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}
