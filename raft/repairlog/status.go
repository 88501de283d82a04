package repairlog

import "time"

// A node answers requests with this subject (raft.Node.AskMember) with its Status as JSON. The question is empty, or Start.
const (
	Subject = "scrub"
	// Start also begins a new pass.
	Start = "start"
)

// Status is a node's Record, with the live progress of the current pass.
type Status struct {
	Record
	// Now is the node's time before it handled the request. A pass that Start asked for begins no earlier.
	Now time.Time `json:"now"`
	// Enabled is set if the node repairs the damage that it finds.
	Enabled bool `json:"enabled"`
	// StoredBytes is the size of the node's data, an estimate of what a pass reads.
	StoredBytes int64 `json:"storedBytes"`
	// Damaged describes each pack with unrepaired damage.
	Damaged []string `json:"damaged,omitempty"`
}
