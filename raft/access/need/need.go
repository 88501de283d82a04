// Package need has the column of the route and command tables that says what works without a quorum.
//
// What a node does alone, it does under the last credentials that it knew. What goes through the
// leader waits for current ones; see package access.
package need

// Need says whether a node serves a request alone or through the leader. Zero means that a row lacks it.
type Need uint8

const (
	// Local requests are served alone.
	Local Need = 1 + iota
	// Stale requests are served alone, from the replica. A node that has a quorum adds other cells' data.
	Stale
	// Read is Leader, or Stale if the client asks for a stale read.
	Read
	// Leader requests go through the leader.
	Leader
)

// For resolves Read for one request.
func (n Need) For(stale bool) Need {
	switch {
	case n != Read:
		return n
	case stale:
		return Stale
	}
	return Leader
}

// Alone reports whether a node serves the request without a quorum.
func (n Need) Alone() bool { return n == Local || n == Stale }
