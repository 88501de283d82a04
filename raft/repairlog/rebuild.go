package repairlog

import (
	"fmt"
	"time"
)

// Rebuild describes an unfinished repair of the store or the log. Its texts are short, because status messages carry it.
type Rebuild struct {
	// Attempts counts its starts and repeated transfers, across restarts of the node. Updated is when the last one began.
	Attempts int       `json:"attempts"`
	Updated  time.Time `json:"updated"`
	Damage   string    `json:"damage"`
	// Obstacle is the latest reason for which it waited or failed.
	Obstacle string `json:"obstacle,omitempty"`
}

// String is empty for the zero Rebuild.
func (r Rebuild) String() string {
	if r.Obstacle == "" {
		return r.Damage
	}
	return r.Damage + "; last obstacle: " + r.Obstacle
}

// BeginRebuild counts an attempt.
func (j *Journal) BeginRebuild(damage string) error {
	return j.change(func(record *Record) {
		r := &record.Rebuild
		r.Attempts, r.Updated, r.Damage = r.Attempts+1, time.Now().UTC(), fmt.Sprintf("%.300s", damage)
	})
}

// FailRebuild records why an attempt waits or has failed.
func (j *Journal) FailRebuild(obstacle error) error {
	return j.change(func(record *Record) { record.Rebuild.Obstacle = fmt.Sprintf("%.500s", obstacle) })
}
