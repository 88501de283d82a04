package budget

import (
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/sys/headroom"
)

// Fit returns errs.MemoryLimit unless n more bytes fit within the process's memory limit. See headroom.Fits.
func Fit(n int) error {
	if headroom.Fits(int64(n)) {
		return nil
	}
	return TooLarge("the node", headroom.Current().Limit)
}

const (
	// FewNames is how many keys or channels a client may wait for, watch or subscribe to, however little memory is left.
	FewNames = 16
	// nameBytes is about the most memory that one of them takes beside its text.
	nameBytes = 512
)

// FitNames returns errs.MemoryLimit unless the process has the memory for a client with n such names.
func FitNames(n int) error {
	switch {
	case n > FewNames && headroom.Crowded():
		return TooManyNames()
	case n*nameBytes >= headroom.Step:
		return Fit(n * nameBytes)
	}
	return nil
}

// TooManyNames returns the error for a client that would exceed FewNames in a crowded process.
func TooManyNames() *errs.Error {
	return errs.New(errs.MemoryLimit, "too little of a node's %d MiB of memory is left to wait for, watch or subscribe to more than %d names",
		headroom.Current().Limit>>20, FewNames)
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
