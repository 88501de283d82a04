package kv

// Removal lets the commands that remove many elements adapt to the memory that is left. Only a Transaction may have one, because its
// choices are replicated as rows.
type Removal struct {
	// Spare is about the memory that every voter has left.
	Spare int
	// Attempt counts the earlier runs of the command that ran out of memory. Each divides Spare by four.
	Attempt int
	// Reducible is set by a command that may need less memory in another attempt.
	Reducible bool
}

const (
	// memberRowMemory is the memory for writing or deleting the row of a sorted set's member: in the overlay, the delta and the batch.
	memberRowMemory = 256
	// rebuildCopies is how often a rebuild holds the bytes of an element.
	rebuildCopies = 4
)

func (k *Keyspace) removal() *Removal {
	if k.Budget == nil {
		return nil
	}
	return k.Budget.Removal
}

// affords reports whether a removal may take n bytes, if it has a slower way that takes less.
func (k *Keyspace) affords(n int) bool {
	r := k.removal()
	if r == nil || n <= memoryStep {
		return true
	}
	ok := n <= r.Spare/2>>(2*r.Attempt)
	r.Reducible = r.Reducible || ok
	return ok
}

// affordsRebuild reports whether the elements that walk visits can be written anew, with overhead bytes each.
func (k *Keyspace) affordsRebuild(overhead int, walk func(visitor)) bool {
	if k.removal() == nil {
		return true
	}
	work, n := k.work, 0
	walk(func(e entry) bool {
		n += overhead + rebuildCopies*e.maxSize()
		return k.affords(n)
	})
	k.work = work
	return k.affords(n)
}
