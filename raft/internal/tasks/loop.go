package tasks

import "sync/atomic"

// A Loop shows a watchdog whether a goroutine finishes its steps. The goroutine calls Begin and End in turn, and waits for work outside them.
type Loop struct{ marks atomic.Uint64 }

// Begin marks the start of a step.
func (l *Loop) Begin() { l.marks.Add(1) }

// End marks its end.
func (l *Loop) End() { l.marks.Add(1) }

// Step identifies the running step. It is 0 if there is none.
func (l *Loop) Step() uint64 {
	if marks := l.marks.Load(); marks%2 == 1 {
		return marks
	}
	return 0
}
