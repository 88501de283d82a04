package datadir

import (
	"errors"
)

// Errors that keep a node from starting, found with errors.Is in a *StartError.
var (
	// ErrWiped: the data directory is empty and the cluster knows a member of this name.
	ErrWiped = errors.New("the data directory of a member is empty")
	// ErrForeign: the data directory belongs to another node, another cluster, or a newer release.
	ErrForeign = errors.New("the data directory belongs to another node, another cluster or a newer release")
	// ErrLocked: another process uses the data directory.
	ErrLocked = errors.New("the data directory is in use")
	// ErrDamaged: log or store are damaged.
	ErrDamaged = errors.New("the data directory is damaged")
	// ErrRefused: the other nodes refused this one.
	ErrRefused = errors.New("refused by the other nodes")
)

// StartError is a deliberate refusal to start, which an operator must resolve. Programs exit with status 4.
type StartError struct {
	// Kind is the class of the refusal: ErrWiped, ErrForeign, ErrLocked, ErrDamaged or ErrRefused.
	Kind error
	// Message describes the problem.
	Message string
	// Remedy tells the operator what to do, usually as a command.
	Remedy string
	Cause  error
}

// Error implements error.
func (e *StartError) Error() string {
	s := e.Kind.Error()
	if e.Message != "" {
		s = e.Message
	}
	if e.Cause != nil {
		s += ": " + e.Cause.Error()
	}
	if e.Remedy != "" {
		s += " (" + e.Remedy + ")"
	}
	return s
}

// Unwrap makes errors.Is find Kind and Cause.
func (e *StartError) Unwrap() []error {
	if e.Cause == nil {
		return []error{e.Kind}
	}
	return []error{e.Kind, e.Cause}
}
