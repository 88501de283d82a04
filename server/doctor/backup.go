package doctor

import (
	"fmt"
	"time"
)

// backupAgeMax lets one daily backup fail.
const backupAgeMax = 50 * time.Hour

func checkBackup(f *Facts, report report) string {
	const fix = "read the log of the scheduled backup, or run `tercet backup create DEST --encrypt-to KEY`"
	var newest float64
	for _, at := range f.gauges("tercet_backup_last_success_timestamp_seconds") {
		newest = max(newest, at)
	}
	if newest == 0 {
		for _, started := range f.gauges("process_start_time_seconds") {
			if up := f.Time.Sub(time.Unix(int64(started), 0)); up > backupAgeMax {
				report(Warning, fmt.Sprintf("no backup has succeeded in at least %.0f hours", up.Hours()), fix)
				break
			}
		}
		return "none is recorded; take one with `tercet backup create DEST --encrypt-to KEY`"
	}
	last := time.Unix(int64(newest), 0).UTC()
	age := f.Time.Sub(last)
	message := fmt.Sprintf("the last successful backup is from %s, %.0f hours ago", last.Format(time.RFC3339), max(age.Hours(), 0))
	if age > backupAgeMax {
		report(Warning, message, fix)
	}
	return message
}
