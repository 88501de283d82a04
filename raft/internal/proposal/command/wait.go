package command

import (
	"time"
)

// Wait is the state of a long poll or blocking pop. Only package longpoll uses it, under the lock of
// the queues. It is part of the Op so that waiting allocates nothing more.
type Wait struct {
	Position Position
	Timer    *time.Timer
	// Canceled is set once the command may not wait again.
	Canceled bool
	// Blocked is set once a pop has begun to wait. A key of the wrong type then no longer fails it.
	Blocked bool
	// Entry is the local number of the log entry to which a pop was last added.
	Entry uint64
}

// Position says where a waiting command is.
type Position uint8

const (
	// Idle: not in a wait queue.
	Idle Position = iota
	// InQueue: in a wait queue.
	InQueue
	// InEntry: woken, and added to a log entry that is not applied yet.
	InEntry
)
