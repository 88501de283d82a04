// Package date describes the replicated date, which the engine stores and raft maintains. See "The date" in raft/DESIGN.md.
package date

// SkewMax is how many milliseconds a clock may differ from the agreed date before it is ignored.
const SkewMax = 1000

// A Cause says why the agreed date changes.
type Cause uint8

const (
	// Step means that the clocks have changed while cluster time was running.
	Step Cause = iota
	// Outage means that cluster time has stood still.
	Outage
	// Reset means that an operator has confirmed that the clocks are right.
	Reset
)

// State is the time of the applied state, in milliseconds.
type State struct {
	// Cluster and Wall are the timestamps of the last entry.
	Cluster, Wall int64
	// Offset is the agreed date minus cluster time.
	Offset int64
	// Agreed is set if Offset overrides a node's own clock. That needs feature level 6 and a second member.
	Agreed bool
	// SetBack is how far Offset is below its highest value since the last reset.
	SetBack int64
	// Reached is the earliest date after the last reset's that the cluster had already been at, or 0 if there was no reset.
	Reached int64
}
