package proxy

import (
	"strings"
	"testing"
)

// TestAggregated folds the numbers of several shards into one reply, those of WAITAOF place by place.
func TestAggregated(t *testing.T) {
	for _, c := range []struct{ how, one, other, want string }{
		{"agg_sum", ":2|", ":3|", ":5|"},
		{"agg_min", ":2|", ":3|", ":2|"},
		{"agg_max", ":2|", ":3|", ":3|"},
		{"agg_min", "*2|:1|:2|", "*2|:0|:3|", "*2|:0|:2|"},
		{"agg_sum", ":2|", "$-1|", ":2|"},
	} {
		wire := func(s string) []byte { return []byte(strings.ReplaceAll(s, "|", "\r\n")) }
		f := merger{policy: c.how, replies: [][]byte{wire(c.one), wire(c.other)}}
		if got := strings.ReplaceAll(string(f.merged()), "\r\n", "|"); got != c.want {
			t.Errorf("%s of %s and %s is %s, want %s", c.how, c.one, c.other, got, c.want)
		}
	}
}
