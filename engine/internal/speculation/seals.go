package speculation

// lockedSeals is the kv.Seals of a speculation. It takes the engine's lock.
type lockedSeals struct{ s *Speculation }

// Sealed implements kv.Seals.
func (l lockedSeals) Sealed(name []byte) bool {
	l.s.lockAlways()
	defer l.s.unlock()
	return l.s.sh.Keyspace.Sealed(name)
}

// AnySealed implements kv.Seals.
func (l lockedSeals) AnySealed() bool {
	l.s.lockAlways()
	defer l.s.unlock()
	return l.s.sh.Keyspace.AnySealed()
}
