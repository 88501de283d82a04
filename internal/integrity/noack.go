package integrity

// ReadGuard keeps a read from deleting entries before their payloads are known to be readable. The
// engine's Store implements it.
type ReadGuard interface {
	// WithAck returns an XREADGROUP NOACK without that option, if one of its streams drops
	// acknowledged entries. It returns nil for any other command.
	WithAck(cmd []byte) []byte
}
