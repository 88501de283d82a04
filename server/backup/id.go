package backup

import (
	"fmt"
	"time"
)

// idLayout makes a backup's ID from the time of its creation.
const idLayout = "20060102T150405.000Z"

// IsID reports whether a text has the form of a backup's ID.
func IsID(text string) bool {
	_, err := time.Parse(idLayout, text)
	return err == nil
}

// Describe names a backup and its age.
func Describe(id string, now time.Time) string {
	created, err := time.Parse(idLayout, id)
	if err != nil {
		return "backup " + id
	}
	const day = 24 * time.Hour
	age, unit, units := max(now.Sub(created), 0), time.Minute, "minutes"
	switch {
	case age < 2*time.Minute:
		return "backup " + id + ", which is less than 2 minutes old"
	case age >= 2*day:
		unit, units = day, "days"
	case age >= 2*time.Hour:
		unit, units = time.Hour, "hours"
	}
	return fmt.Sprintf("backup %s, which is %d %s old", id, int64(age/unit), units)
}
