package replica

import (
	"testing"
)

// TestFormerLeader: a new leader knows whom it follows before it has looked at the route.
func TestFormerLeader(t *testing.T) {
	n := &Replica{cfg: Config{ID: "b"}, lastLeader: "a", former: "c"}
	if got := n.formerLeader(); got != "a" {
		t.Errorf("elected a moment ago: %q", got)
	}
	n.lastLeader, n.former = "b", "a"
	if got := n.formerLeader(); got != "a" {
		t.Errorf("later: %q", got)
	}
}
