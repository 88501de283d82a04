package keyspace

// Sealed implements kv.Seals.
func (ks *State) Sealed(name []byte) bool {
	_, sealed := ks.Documents.Seal(name)
	return sealed
}

// AnySealed implements kv.Seals.
func (ks *State) AnySealed() bool {
	for name := range ks.Topics.ByName {
		if ks.Documents.Sealed(name) {
			return true
		}
	}
	return false
}
