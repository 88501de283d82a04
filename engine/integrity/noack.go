package integrity

// ReadGuard keeps a read from deleting entries before their payloads are known to be readable. The
// engine's Store implements it.
type ReadGuard interface {
	// WithAck returns an XREADGROUP NOACK without that option, if one of its streams drops
	// acknowledged entries. It returns nil for any other command.
	WithAck(cmd []byte) []byte
	// HasUnread reports whether a topic has messages beyond a group's cursor.
	HasUnread(topic, group string) bool
	// UnavailableRun returns a range of offsets whose payloads are unavailable. It begins at the group's
	// cursor if that is beyond failed and has messages left, and otherwise after failed. The range ends
	// early when more, which is given its length, returns false.
	UnavailableRun(topic, group string, failed uint64, more func(length uint64) bool) (from, to uint64)
}
