package cursor

import (
	"bytes"
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// The model is the set of passed messages, where each offset has one message of each deployment.
func TestCursorsPassWhatTheModelDoes(t *testing.T) {
	const end = 40
	names := []string{"a", "b"}
	rapid.Check(t, func(t *rapid.T) {
		var c Set
		passed := map[string]*[end]bool{"": {}, "a": {}, "b": {}}
		passUpTo := func(name string, from, to uint64) {
			for off := from; off < to; off++ {
				passed[name][off] = true
			}
		}
		t.Repeat(map[string]func(*rapid.T){
			"advance": func(t *rapid.T) {
				to := min(c.Next()+rapid.Uint64Range(1, 5).Draw(t, "by"), end)
				for name := range passed {
					if !c.Excluded(proto.Deployment(name)) {
						passUpTo(name, c.Next(), to)
					}
				}
				c.MoveTo(to)
			},
			"pass": func(t *rapid.T) {
				name := rapid.SampledFrom(names).Draw(t, "deployment")
				from, _, _ := c.Unread(proto.Deployment(name), 0)
				to := min(from+rapid.Uint64Range(1, 5).Draw(t, "by"), end)
				c.Pass(c.Ensure(proto.Deployment(name)), to)
				passUpTo(name, 0, to)
			},
			"exclude": func(t *rapid.T) {
				excluded := rapid.SliceOfDistinct(rapid.SampledFrom(names), rapid.ID).Draw(t, "excluded")
				if code := c.Exclude(excluded); code != errs.OK {
					t.Fatal(code)
				}
				c.SetExcluded(excluded)
			},
			"": func(t *rapid.T) {
				for name, want := range passed {
					dep := proto.Deployment(name)
					for off := range uint64(end) {
						from, _, _ := c.Unread(dep, off)
						if c.Passed(off, dep) != want[off] || (from != off) != want[off] || off < c.Nearest() && !want[off] ||
							off >= c.FurthestOf(dep) && want[off] {
							t.Fatalf("message %d of %q: want passed %t with %+v", off, name, want[off], c.deployments[dep])
						}
					}
				}
				var loaded Set
				row := c.AppendDeployments(nil)
				r := proto.NewReader(row)
				loaded.ReadDeployments(&r)
				if r.Err() != nil || !bytes.Equal(loaded.AppendDeployments(nil), row) || loaded.Behind() != c.Behind() {
					t.Fatalf("%d are behind after loading, and %d before: %v", loaded.Behind(), c.Behind(), r.Err())
				}
			},
		})
	})
}

func TestExclusionBeyondALimitChangesNothing(t *testing.T) {
	var c Set
	for range spansMax {
		c.Exclude([]string{"a"})
		c.MoveTo(c.Next() + 1)
		c.Exclude(nil)
	}
	var many []string
	for i := range limits.DeploymentsPerGroupMax {
		many = append(many, fmt.Sprint(i))
	}
	before := c.AppendDeployments(nil)
	for want, names := range map[errs.Code][]string{errs.Overloaded: {"b", "a"}, errs.TooManyGroups: many} {
		if got := c.Exclude(names); got != want || !bytes.Equal(c.AppendDeployments(nil), before) {
			t.Errorf("got %v, want %v and no change", got, want)
		}
	}
}
