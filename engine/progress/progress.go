// Package progress says how far a node has come in catching up. The engine measures a snapshot's part, and the leader
// the log's.
package progress

import "fmt"

// Step is a part of a catch-up. The values are sent between nodes, and to clients.
type Step string

// The steps, in order. A node that needs no snapshot only replays the log.
const (
	Copy   Step = "copy"
	Verify Step = "verify"
	Replay Step = "replay"
)

// CatchUp is the progress of one step, in bytes. Total can grow, and is 0 while it is unknown.
type CatchUp struct {
	Step  Step  `json:"step,omitempty"`
	Done  int64 `json:"done,omitempty"`
	Total int64 `json:"total,omitempty"`
}

// String returns a text such as "12 of 45 GiB copied".
func (c CatchUp) String() string {
	if c.Total == 0 {
		return "preparing a snapshot"
	}
	verb := map[Step]string{Copy: "copied", Verify: "verified", Replay: "of the log replayed"}[c.Step]
	done, total := float64(c.Done), float64(c.Total)
	switch {
	case c.Total >= 10<<30:
		return fmt.Sprintf("%d of %.0f GiB %s", c.Done>>30, total/(1<<30), verb)
	case c.Total >= 1<<30:
		return fmt.Sprintf("%.1f of %.1f GiB %s", done/(1<<30), total/(1<<30), verb)
	default:
		return fmt.Sprintf("%d of %d MiB %s", c.Done>>20, (c.Total+1<<20-1)>>20, verb)
	}
}
