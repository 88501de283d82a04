package replica

import "testing"

func TestWhoCampaignsEarly(t *testing.T) {
	own := voterState{"n2", 5, true, 5, 10}
	for name, c := range map[string]struct {
		others []voterState
		needed int
		want   bool
	}{
		"longer log":            {[]voterState{{"n1", 5, true, 5, 9}}, 2, true},
		"shorter log":           {[]voterState{{"n3", 5, true, 5, 11}}, 2, false},
		"later last term":       {[]voterState{{"n1", 5, true, 4, 11}}, 2, true},
		"tie, first name":       {[]voterState{{"n3", 5, true, 5, 10}}, 2, true},
		"tie, second name":      {[]voterState{{"n1", 5, true, 5, 10}}, 2, false},
		"another term":          {[]voterState{{"n3", 6, true, 5, 9}}, 2, false},
		"too few responses":     {[]voterState{{"n3", 5, true, 5, 9}}, 3, false},
		"one voter is led":      {[]voterState{{"n3", 5, true, 5, 9}, {"n4", 5, true, 5, 9}, {ID: "n5", Term: 5}}, 3, false},
		"only an older release": {nil, 2, false},
	} {
		if got := own.succeeds(c.others, c.needed); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
