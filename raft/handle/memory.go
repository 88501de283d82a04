package handle

import "tercet.dev/tercet/internal/budget"

// Memory lets a leader refuse what would not fit in a voter's memory.
type Memory interface {
	// SetTightest tells transactions which voter has the least memory to spare, and Tightest returns it.
	SetTightest(budget.Voter)
	Tightest() budget.Voter
	// Creates reports whether an encoded command would add state that is not paged, such as a topic.
	Creates(cmd []byte) bool
	// IndexGrowth returns the bytes that keyed groups would have yet to index after an encoded command, or 0 if it adds few.
	IndexGrowth(cmd []byte) int64
	// SpillBytes returns the disk space of the indexes that exceed their memory.
	SpillBytes() int64
}
