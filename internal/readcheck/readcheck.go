// Package readcheck lets consecutive reads of a pipeline share one ReadIndex quorum check. A front end passes a Shared in the context of
// each read, and the node skips the check if an earlier read has made it in the current term.
package readcheck

import "context"

// Shared records a successful quorum check. Its zero value records none, and a nil *Shared never records one. It is not safe for concurrent
// use.
//
// A check proves that the leader had every write that was acknowledged before the check began. So the reads that share one must all have
// arrived before the first of them started, and their client must run no other command between them.
type Shared struct{ term uint64 }

// Covers reports whether a check was recorded in this term.
func (s *Shared) Covers(term uint64) bool { return s != nil && s.term != 0 && s.term == term }

// Record notes that a majority has confirmed the leader of term.
func (s *Shared) Record(term uint64) {
	if s != nil {
		s.term = term
	}
}

// Reset forgets the recorded check.
func (s *Shared) Reset() { s.Record(0) }

type contextKey struct{}

// With returns a context that carries s.
func With(ctx context.Context, s *Shared) context.Context {
	return context.WithValue(ctx, contextKey{}, s)
}

// From returns the Shared that ctx carries, or nil.
func From(ctx context.Context) *Shared {
	s, _ := ctx.Value(contextKey{}).(*Shared)
	return s
}
