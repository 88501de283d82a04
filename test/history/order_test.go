package history

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

func TestOrder(t *testing.T) {
	// Each case gives when two messages of a key, published one after the other, arrive and are acknowledged.
	for name, c := range map[string]struct {
		times     [2][2]int64
		violation string
	}{
		"in order":    {[2][2]int64{{100, 200}, {300, 400}}, ""},
		"overlapping": {[2][2]int64{{100, 350}, {300, 400}}, "before m0 was acknowledged"},
		"reversed":    {[2][2]int64{{300, 400}, {100, 200}}, "was delivered after m1"},
	} {
		h := &History{Groups: []string{"g"}, Ordered: []string{"g"}}
		for i, times := range c.times {
			id := fmt.Sprint("m", i)
			h.Publishes = append(h.Publishes, Publish{Interval: at(int64(20*i), int64(20*i+10)), Key: id, MessageKey: "a", Outcome: harness.OK, ID: id})
			h.Grants = append(h.Grants, Grant{Interval: at(50, times[0]), Group: "g", Key: id, ID: id, Receipt: id, Count: 1, Visibility: time.Second})
			h.Settles = append(h.Settles, Settle{Interval: at(times[1], times[1]+10), Group: "g", Receipt: id, Ack: true, Outcome: harness.OK})
		}
		r := Check(h)
		if got := strings.Join(r.Violations, "\n"); r.InOrder != 1 || (got == "") != (c.violation == "") || !strings.Contains(got, c.violation) {
			t.Errorf("%s: %d pairs checked, violations %q", name, r.InOrder, got)
		}
	}
}
