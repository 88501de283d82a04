package keyread

import "context"

// Check lets consecutive reads of a pipeline share one ReadIndex quorum check. A front end passes it in the context of each read, and the
// node skips the check if an earlier read has made it in the current term. The zero value records none, and a nil *Check never records
// one. It is not safe for concurrent use.
//
// A check proves that the leader had every write that was acknowledged before the check began. So the reads that share one must all have
// arrived before the first of them started, and their client must run no other command between them.
type Check struct{ term uint64 }

// Covers reports whether a check was recorded in this term.
func (c *Check) Covers(term uint64) bool { return c != nil && c.term != 0 && c.term == term }

// Record notes that a majority has confirmed the leader of term.
func (c *Check) Record(term uint64) {
	if c != nil {
		c.term = term
	}
}

// Reset forgets the recorded check.
func (c *Check) Reset() { c.Record(0) }

type contextKey struct{}

// WithCheck returns a context that carries c.
func WithCheck(ctx context.Context, c *Check) context.Context {
	return context.WithValue(ctx, contextKey{}, c)
}

// CheckFrom returns the Check that ctx carries, or nil.
func CheckFrom(ctx context.Context) *Check {
	c, _ := ctx.Value(contextKey{}).(*Check)
	return c
}
