package integrity

// Chained is the part of the engine with which replicas are compared. Its Store implements it.
type Chained interface {
	// Chain returns the last applied entry and the rolling hash of all entries up to it, or zeros
	// if the engine has stopped.
	Chain() (index, term, chain uint64)
}
