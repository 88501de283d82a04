package handle

import "tercet.dev/tercet/internal/node/budget"

// Memory lets a leader refuse what would not fit in a voter's memory.
type Memory interface {
	// SetTightest tells transactions which voter has the least memory to spare, and Tightest returns it.
	SetTightest(budget.Voter)
	Tightest() budget.Voter
	// Creates reports whether an encoded command would add state that is not paged, such as a topic.
	Creates(cmd []byte) bool
	// SpillBytes returns the disk space of the indexes that exceed their memory.
	SpillBytes() int64
}
