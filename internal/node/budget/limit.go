package budget

import (
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/sys/headroom"
)

// Reserve is headroom.Grant.Reserve that fails with errs.MemoryLimit.
func Reserve(grant *headroom.Grant, n int64) error {
	if grant.Reserve(n) {
		return nil
	}
	return NoRoom()
}

// NoRoom returns the error for a request that this node has refused a grant.
func NoRoom() *errs.Error { return TooLarge("the node", headroom.Current().Limit) }

const (
	// FewNames is how many keys or channels a client may wait for, watch or subscribe to, however little memory is left.
	FewNames = 16
	// nameBytes is about the most memory that one of them takes beside its text.
	nameBytes = 512
)

// RefuseNames returns errs.MemoryLimit if the process is too crowded for a client to keep n such names. It never waits.
func RefuseNames(n int) *errs.Error {
	if n <= FewNames || !headroom.Crowded() {
		return nil
	}
	return errs.New(errs.MemoryLimit, "too little of a node's %d MiB of memory is left to wait for, watch or subscribe to more than %d names",
		headroom.Current().Limit>>20, FewNames)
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
	if n*nameBytes < headroom.Step {
		return nil
	}
	var grant headroom.Grant
	defer grant.Release()
	return Reserve(&grant, int64(n)*nameBytes)
}

// TooLarge returns the error for a request that does not fit in a node's memory.
func TooLarge(node string, limit int64) *errs.Error {
	return errs.New(errs.MemoryLimit, "the command needs more memory than %s has left of its %d MiB: read or write less at a time", node, limit>>20)
}

// Voter is the memory of the voter that has the least to spare. The zero value has no limit.
type Voter struct {
	Node string
	headroom.Status
}

// Fit returns errs.MemoryLimit unless the voter has room for n bytes.
func (v Voter) Fit(n int) error {
	if v.Limit == 0 || int64(n) <= v.Room() {
		return nil
	}
	return TooLarge("node "+v.Node, v.Limit)
}

// Shortage returns the error for a command that adds to a voter that is low on memory.
func (v Voter) Shortage() *errs.Error {
	e := errs.New(errs.MemoryLimit, "node %s holds %d of its %d MiB of memory: delete unused topics, groups or consumers, or raise its limit",
		v.Node, v.Held>>20, v.Limit>>20)
	e.RetryAfter = 5 * time.Second
	return e
}

// EncodingBytes returns the memory for encoding stream entries of that size, in a buffer that is copied as it grows.
func EncodingBytes(size int64) int64 { return size * 9 / 4 }
