package divergence

import (
	"fmt"
	"slices"
	"sync"

	"tercet.dev/tercet/engine/proto"
)

// forksMax limits the conflicting points that are kept per member.
const forksMax = 256

// Evidence collects what the other members' points prove about this replica. The zero value is
// ready, and safe for concurrent use.
type Evidence struct {
	mu      sync.Mutex
	members map[proto.NodeID]findings
}

// findings is the result of the comparisons with one member.
type findings struct {
	// forks are its points that this replica's log cannot hold.
	forks []Point
	// state is its latest state hash at an index at which this replica has one too.
	state        Point
	stateDiffers bool
}

// conflicts returns the member's points that contradict this replica.
func (f findings) conflicts() []Point {
	if f.stateDiffers {
		return append(slices.Clip(f.forks), f.state)
	}
	return f.forks
}

func (p Point) difference() error {
	if p.State != 0 {
		return fmt.Errorf("the state hashes differ at index %d", p.Index)
	}
	return forkAt(p.Index)
}

// Compare records how a member's points relate to this replica's. A difference stays until equal
// hashes at the same or a later index refute it.
func (e *Evidence) Compare(member proto.NodeID, own, theirs []Point) {
	e.mu.Lock()
	defer e.mu.Unlock()
	f, equalAt := e.members[member], uint64(0)
	for _, q := range theirs {
		forks := false
		for _, p := range own {
			forks = forks || p.forks(q)
			if p.Index != q.Index {
				continue
			}
			if p.Chain != 0 && p.Chain == q.Chain {
				equalAt = max(equalAt, q.Index)
			}
			if p.State != 0 && q.State != 0 && q.Index >= f.state.Index {
				f.state, f.stateDiffers = q, p.State != q.State
			}
		}
		q.State = 0
		if forks && !slices.Contains(f.forks, q) {
			f.forks = newest(append(f.forks, q), forksMax)
		}
	}
	f.forks = slices.DeleteFunc(f.forks, func(q Point) bool { return q.Index <= equalAt })
	if e.members == nil {
		e.members = make(map[proto.NodeID]findings)
	}
	e.members[member] = f
}

// Difference returns how a member is known to differ from this replica, or nil.
func (e *Evidence) Difference(member proto.NodeID) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if conflicts := e.members[member].conflicts(); len(conflicts) > 0 {
		return conflicts[0].difference()
	}
	return nil
}

// StateComparedAt returns the latest index at which a member's state hash was compared, or 0.
func (e *Evidence) StateComparedAt(member proto.NodeID) uint64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.members[member].state.Index
}

// Verdict returns an error if a majority of the voters agree on a point that contradicts this
// replica.
func (e *Evidence) Verdict(voters []proto.NodeID) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	votes := make(map[Point]int)
	for _, id := range voters {
		for _, q := range e.members[id].conflicts() {
			votes[q]++
			if votes[q] > len(voters)/2 {
				return fmt.Errorf("a majority of the voters contradicts it: %w", q.difference())
			}
		}
	}
	return nil
}
