package divergence

import (
	"slices"
	"testing"

	"tercet.dev/tercet/engine/proto"
)

var voters = []proto.NodeID{"self", "a", "b"}

func TestForkNeedsPointsThatNoLogCanHold(t *testing.T) {
	own := []Point{{Index: 10, Term: 3, Chain: 7}}
	for q, want := range map[Point]bool{
		{}:                             false,
		{Index: 10, Term: 3}:           false,
		{Index: 10, Term: 3, Chain: 7}: false,
		{Index: 9, Term: 3, Chain: 8}:  false,
		{Index: 11, Term: 4, Chain: 8}: false,
		{Index: 10, Term: 3, Chain: 8}: true,
		{Index: 10, Term: 4}:           true,
		{Index: 9, Term: 4}:            true,
		{Index: 11, Term: 2}:           true,
	} {
		if err := Fork(own, []Point{q}); (err != nil) != want {
			t.Errorf("%+v: %v", q, err)
		}
	}
}

func TestVerdictNeedsAMajorityThatAgrees(t *testing.T) {
	for name, at := range map[string]func(index, hash uint64) []Point{
		"chain": func(index, hash uint64) []Point { return []Point{{index, 1, hash, 0}} },
		"state": func(index, hash uint64) []Point { return []Point{{index, 1, 9, hash}} },
	} {
		var e Evidence
		e.Compare("a", at(5, 1), at(5, 2))
		e.Compare("a", at(5, 1), at(5, 2))
		e.Compare("nonvoter", at(5, 1), at(5, 2))
		e.Compare("b", at(5, 1), nil) // an older release
		if e.Difference("a") == nil || e.Difference("b") != nil || e.Verdict(voters) != nil {
			t.Errorf("%s, one voter differs: %+v", name, e.members)
		}
		e.Compare("b", at(5, 1), at(5, 3))
		if e.Verdict(voters) != nil {
			t.Errorf("%s: a verdict although all differ", name)
		}
		e.Compare("a", at(4, 1), at(4, 1)) // earlier agreement refutes nothing
		e.Compare("b", at(5, 1), at(5, 2))
		if e.Verdict(voters) == nil {
			t.Errorf("%s: no verdict", name)
		}
		e.Compare("a", at(6, 1), at(6, 1))
		if e.Difference("a") != nil {
			t.Errorf("%s: the difference outlives a later agreement", name)
		}
	}
}

func TestLaggingReplicaIsComparedAtItsOwnSamples(t *testing.T) {
	var ahead, behind History
	for i := uint64(1); i <= 2*samplesMax; i++ {
		ahead.Add(Point{Index: i * SampleEvery, Term: 1, Chain: i})
	}
	const applied = (samplesMax + 5) * SampleEvery
	behind.Add(Point{Index: applied, Term: 1, Chain: 1})
	if Fork(behind.All(), ahead.Digest(applied+3)) == nil || len(ahead.All()) != samplesMax {
		t.Errorf("the digest is %v, of %d points", ahead.Digest(applied+3), len(ahead.All()))
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(Encode([]Point{{Index: 300, Term: 2, Chain: 1 << 63}, {}}))
	f.Add([]byte{1, 2, 3})
	f.Fuzz(func(t *testing.T, b []byte) {
		if points, err := Decode(b); err == nil {
			if again, err := Decode(Encode(points)); err != nil || !slices.Equal(points, again) {
				t.Errorf("%v became %v, %v", points, again, err)
			}
		}
	})
}
