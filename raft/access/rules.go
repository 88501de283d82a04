package access

import (
	"bytes"
	"maps"
)

// A Credential is the stored definition of one token or user.
type Credential struct {
	Value []byte
	// Revision is the log index of its last change.
	Revision uint64
}

// Credentials is one state of a table, by name. It is not modified once shared.
type Credentials map[string]Credential

// Equal reports whether two states are the same.
func (c Credentials) Equal(other Credentials) bool {
	return len(c) == len(other) && !c.Revokes(other) &&
		maps.EqualFunc(c, other, func(a, b Credential) bool { return a.Revision == b.Revision })
}

// Revokes reports whether a credential of an earlier state is missing or has changed.
func (c Credentials) Revokes(earlier Credentials) bool {
	for name, old := range earlier {
		if now, ok := c[name]; !ok || !bytes.Equal(now.Value, old.Value) {
			return true
		}
	}
	return false
}

// Rules are credentials that reflect the log at least up to Index.
type Rules struct {
	Index       uint64
	Credentials Credentials
}

// withChanges applies the deletions and changes in a replica that are provably later.
func (r Rules) withChanges(replica Rules) Rules {
	out := Rules{Index: r.Index, Credentials: make(Credentials, len(r.Credentials))}
	for name, own := range r.Credentials {
		switch theirs, ok := replica.Credentials[name]; {
		case theirs.Revision > own.Revision:
			out.Credentials[name] = theirs
		case ok || replica.Index == 0 || replica.Index < own.Revision:
			out.Credentials[name] = own
		}
	}
	return out
}

// withAll also adds the credentials that were created after r.Index. The leader's response has no
// index, so it may already have reflected their deletion.
func (r Rules) withAll(replica Rules) Rules {
	out := r.withChanges(replica)
	out.Index = max(r.Index, replica.Index)
	for name, theirs := range replica.Credentials {
		if _, known := out.Credentials[name]; !known && theirs.Revision > r.Index {
			out.Credentials[name] = theirs
		}
	}
	return out
}
