package backup

import (
	"testing"
	"time"
)

func TestDescribeSaysTheAge(t *testing.T) {
	m := Manifest{Created: time.Date(2027, 1, 14, 2, 0, 0, 0, time.UTC)}
	for age, want := range map[time.Duration]string{
		-time.Hour: "less than 2 minutes", 119 * time.Minute: "119 minutes", 47 * time.Hour: "47 hours", 1000 * time.Hour: "41 days",
	} {
		if got := Describe(m.ID(), m.Created.Add(age)); got != "backup 20270114T020000.000Z, which is "+want+" old" {
			t.Errorf("%v: %s", age, got)
		}
	}
}
