package budget

import (
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/sys/headroom"
)

// FewNames is how many keys or channels a client may wait for, watch or subscribe to, however little memory is left.
const FewNames = 16

// RefuseNames returns errs.MemoryLimit if the process is too crowded for a client to keep n such names. It never waits.
func RefuseNames(n int) *errs.Error {
	if n <= FewNames || !headroom.Crowded() {
		return nil
	}
	return errs.New(errs.MemoryLimit, "too little of a node's %d MiB of memory is left to wait for, watch or subscribe to more than %d names",
		ProcessLimit()>>20, FewNames)
}

// FitNames combines RefuseNames and RoomForNames.
func FitNames(n int) error {
	if err := RefuseNames(n); err != nil {
		return err
	}
	return RoomForNames(n)
}

// RoomForNames returns errs.MemoryLimit unless n names fit for the moment. It may wait.
func RoomForNames(n int) error {
	if n*nameBytes < Step {
		return nil
	}
	var grant Grant
	defer grant.Release()
	return grant.Reserve(Cost(n) * nameBytes)
}

// tooLarge returns the error for a request that does not fit in a node's memory.
func tooLarge(node string, limit int64) *errs.Error {
	return errs.New(errs.MemoryLimit, "the command needs more memory than %s has left of its %d MiB: read or write less at a time", node, limit>>20)
}

// Voter is the memory of the voter that has the least to spare. The zero value has no limit.
type Voter struct {
	Node string
	headroom.Status
}

// Fit returns errs.MemoryLimit unless the voter has room for c.
func (v Voter) Fit(c Cost) error {
	if v.Limit == 0 || int64(c) <= v.Room() {
		return nil
	}
	return tooLarge("node "+v.Node, v.Limit)
}

// Shortage returns the error for a command that adds to a voter that is low on memory.
func (v Voter) Shortage() *errs.Error {
	e := errs.New(errs.MemoryLimit, "node %s holds %d of its %d MiB of memory: delete unused topics, groups or consumers, or raise its limit",
		v.Node, v.Held>>20, v.Limit>>20)
	e.RetryAfter = 5 * time.Second
	return e
}
