package pack

import "testing"

func TestLifetimes(t *testing.T) {
	var l Lifetimes
	l.Add(0, 40_000, 100)
	l.Add(0, 60_000, 100)
	l.Add(0, 3_600_000, 10)
	l.Add(0, Never, 1)
	for _, c := range []struct {
		now           int64
		least, likely uint64
	}{{39_999, 211, 211}, {50_000, 11, 111}, {60_000, 11, 11}, {3_600_000, 1, 1}} {
		if least, likely := l.live(c.now); least != c.least || likely != c.likely {
			t.Errorf("at %d ms: at least %d and likely %d bytes, want %d and %d", c.now, least, likely, c.least, c.likely)
		}
	}
}
