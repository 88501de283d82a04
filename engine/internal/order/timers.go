package order

// Timer is a heap item: an event for the message at offset Off, at time At.
type Timer struct {
	At  int64
	Off uint64
}

// Before orders timers by time, then by offset.
func (a Timer) Before(b Timer) bool { return a.At < b.At || a.At == b.At && a.Off < b.Off }

// Timers is a binary min-heap ordered by (At, Off). Stale items are not removed, so the caller must check each popped item against the
// state that it refers to.
type Timers []Timer

// Push adds a timer to the heap.
func (h *Timers) Push(t Timer) {
	s := append(*h, t)
	i := len(s) - 1
	for i > 0 {
		p := (i - 1) / 2
		if !s[i].Before(s[p]) {
			break
		}
		s[i], s[p] = s[p], s[i]
		i = p
	}
	*h = s
}

// Pop removes the earliest timer. The heap must not be empty.
func (h *Timers) Pop() {
	s := *h
	n := len(s) - 1
	last, i := s[n], 0
	for c := 1; c < n; c = 2*i + 1 {
		if c+1 < n && s[c+1].Before(s[c]) {
			c++
		}
		if !s[c].Before(last) {
			break
		}
		s[i], i = s[c], c
	}
	s[i], *h = last, s[:n]
}

// PushUnlessNever adds a timer unless its time is Never.
func (h *Timers) PushUnlessNever(t Timer) {
	if t.At != Never {
		h.Push(t)
	}
}

// Due reports whether the earliest timer is at or before now.
func (h Timers) Due(now int64) bool { return len(h) > 0 && h[0].At <= now }
