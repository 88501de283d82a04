package pubsub

import "testing"

// TestMatchingHoldsUpNobody: clients come and go while patterns are matched.
func TestMatchingHoldsUpNobody(t *testing.T) {
	b := NewBus()
	b.Add(nil, Channel, "jobs")
	if got := b.Matching(Channel, func(string) bool {
		free := b.mu.TryLock()
		if free {
			b.mu.Unlock()
		}
		return free
	}); len(got) != 1 {
		t.Error("the bus is held while a pattern is matched")
	}
}
