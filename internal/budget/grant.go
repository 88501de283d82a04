package budget

import "tercet.dev/tercet/internal/sys/headroom"

// Grant is a request's part of the process's memory limit. It counts against all other requests until Release, which should soon follow
// the allocation. The zero value is empty. It is safe for concurrent use.
type Grant struct{ memory headroom.Grant }

// Reserve resizes the grant, or leaves it and returns errs.MemoryLimit. It may wait if memory is scarce.
func (g *Grant) Reserve(c Cost) error { return g.ReserveLeaving(c, 0) }

// ReserveLeaving is Reserve that also requires spare to be free at this moment.
func (g *Grant) ReserveLeaving(c, spare Cost) error {
	if g.memory.Reserve(int64(c), int64(spare)) {
		return nil
	}
	return tooLarge("the node", ProcessLimit())
}

// Claim is Reserve for a committed write, which cannot be refused. It waits briefly for room.
func (g *Grant) Claim(c Cost) { g.memory.Claim(int64(c)) }

// Set resizes the grant without asking. It is for shrinking it, and for taking over what another owner was granted.
func (g *Grant) Set(c Cost) { g.memory.Set(int64(c)) }

// Cost returns the size of the grant.
func (g *Grant) Cost() Cost { return Cost(g.memory.Bytes()) }

// Release empties the grant.
func (g *Grant) Release() { g.memory.Release() }

// Transient says that a request holds memory without a grant, so that it is not taken for state that stays.
func Transient(c Cost) { headroom.Passing(int64(c)) }

// ProcessLimit returns the process's memory limit, or 0.
func ProcessLimit() int64 { return headroom.Current().Limit }
