package repairlog

import (
	"fmt"
	"time"
)

// incidentsMax is the number of incidents within a day at which a disk counts as failing.
const incidentsMax = 5

// CheckDisk returns an error if repairs, oldest first, show a failing disk. Each rebuild or rejoin is an incident. Any other repair is one
// unless it follows an incident within an hour, because one fault can damage many files.
func CheckDisk(repairs []Repair, now time.Time) error {
	incidents := 0
	var last time.Time
	for _, r := range repairs {
		if now.Sub(r.Time) < 24*time.Hour && (r.Kind == Store || r.Kind == Log || r.Time.Sub(last) >= time.Hour) {
			incidents, last = incidents+1, r.Time
		}
	}
	if incidents < incidentsMax {
		return nil
	}
	return fmt.Errorf("the disk is failing and must be replaced: it was damaged %d times in 24 hours", incidents)
}
