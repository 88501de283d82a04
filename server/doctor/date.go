package doctor

import (
	"fmt"
	"time"
)

// setBackWarning is above what the corrections of a working NTP client add up to.
const setBackWarning = time.Minute

// checkDate compares the replicated date with the nodes' clocks.
func checkDate(f *Facts, report report) string {
	fix := "correct the nodes' clocks if they are behind; if they are right, run `tercet cluster reset-date` on this cluster"
	ofLeader := func(metric string) time.Duration {
		for n, value := range f.gauges(metric) {
			if n.ID == f.Cluster.Leader {
				return seconds(value).Round(time.Second)
			}
		}
		return 0
	}
	if ahead := ofLeader("tercet_date_ahead_seconds"); ahead > skewFailure {
		report(Failure, fmt.Sprintf("the cluster's date is %v ahead of the nodes' clocks, so timestamps and schedules stand still", ahead), fix)
	} else if back := ofLeader("tercet_date_set_back_seconds"); back > setBackWarning {
		report(Warning, fmt.Sprintf("the nodes' clocks have gone back by %v, so keys would not age during that much downtime", back), fix)
	}
	return "not ahead of the nodes' clocks"
}
