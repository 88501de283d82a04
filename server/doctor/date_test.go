package doctor

import (
	"fmt"
	"strings"
	"testing"
)

func TestFindingsFromTheLeadersMetrics(t *testing.T) {
	for metric, want := range map[string]string{
		"tercet_raft_stuck 1":               "nodes fail n2 got stuck",
		"tercet_date_ahead_seconds 1":       "date ok",
		"tercet_date_ahead_seconds 3600":    "date fail the cluster's date is 1h0m0s ahead",
		"tercet_date_set_back_seconds 3600": "date warn the nodes' clocks have gone back by 1h0m0s",
	} {
		f := facts(t, "tercet_raft_stalled 0", metric)
		f.Cluster.Leader = "n2"
		if got := fmt.Sprint(Diagnose(f)); !strings.Contains(got, want) {
			t.Errorf("%s: %s", metric, got)
		}
	}
}
