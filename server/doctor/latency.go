package doctor

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

const (
	// fsyncMax is the sync time from which a disk is slow even if the others are too.
	fsyncMax = 100 * time.Millisecond
	// A node stands out if its figure is outlierMargin above all others', and outlierFactor times theirs.
	outlierMargin = 10 * time.Millisecond
	outlierFactor = 4
	// replaceFailedDisk has no command to paste, because the node must be stopped first.
	replaceFailedDisk = "; if the volume is failing, stop the node and replace it (docs/operating.md#replace-a-node)"
)

// durations returns a gauge in seconds, by node.
func (f *Facts) durations(name string) map[string]time.Duration {
	byNode := make(map[string]time.Duration)
	for n, value := range f.gauges(name) {
		byNode[n.ID] = seconds(value).Round(10 * time.Microsecond)
	}
	return byNode
}

// outlier returns the node whose figure stands out, or "", and the highest figure of the others.
func outlier(figures map[string]time.Duration) (id string, others time.Duration) {
	if len(figures) < 2 {
		return "", 0
	}
	ids := slices.SortedFunc(maps.Keys(figures), func(a, b string) int { return int(figures[b] - figures[a]) })
	others = figures[ids[1]]
	if figures[ids[0]] < max(others+outlierMargin, outlierFactor*others) {
		return "", 0
	}
	return ids[0], others
}

func checkFsync(f *Facts, report report) string {
	syncs := f.durations("tercet_wal_recent_fsync_seconds")
	var worst time.Duration
	for n, stalled := range f.gauges("tercet_raft_stalled") {
		worst = max(worst, syncs[n.ID])
		switch {
		case stalled != 0:
			report(Failure, "the disk of "+n.ID+" is stalled", "check the volume and the kernel log"+replaceFailedDisk)
		case n.SlowDisk != "":
			report(Warning, n.ID+" "+n.SlowDisk, "check the volume's limits and its other users, and the node's CPU limit"+replaceFailedDisk)
		case syncs[n.ID] > fsyncMax:
			report(Warning, fmt.Sprintf("a sync on %s takes %v", n.ID, syncs[n.ID]), "give the node a faster or dedicated volume")
		}
	}
	if worst == 0 {
		return "no disk is stalled, and none has recent figures"
	}
	return fmt.Sprintf("a sync takes at most %v", worst)
}

// checkWrites names an in-sync node that writes wait for much longer than for the others.
func checkWrites(f *Facts, report report) string {
	writes, delays := make(map[string]time.Duration), f.durations("tercet_scheduling_delay_seconds")
	for _, n := range f.Nodes {
		for _, s := range n.Metrics.series("tercet_zone_write_seconds") {
			writes[labelOf(s, "voter")] = seconds(s.GetGauge().GetValue()).Round(10 * time.Microsecond)
		}
	}
	inSync := 0
	for _, n := range f.Nodes {
		if n.InSync {
			inSync++
		} else {
			delete(writes, n.ID)
			delete(delays, n.ID)
		}
	}
	fix := func(cause string) string {
		if inSync < 3 {
			return cause
		}
		return cause + "; until then, stopping the node helps, and publishes are stored in the other zones"
	}
	// A leader that waits for a processor sees all followers as slow, so this comes first.
	if id, others := outlier(delays); id != "" {
		report(Warning, fmt.Sprintf("writes wait for %s, which is short of CPU: it waits %v for a processor, and the other nodes at most %v",
			id, delays[id], others), fix("raise its CPU limit, or move other work off its host"))
		return ""
	}
	id, others := outlier(writes)
	if id == "" {
		return "no zone holds up the others"
	}
	cause := "check its CPU, and the network between it and the leader"
	if sync := f.durations("tercet_wal_recent_fsync_seconds")[id]; sync >= writes[id]/outlierFactor {
		cause = fmt.Sprintf("a sync there takes %v: raise its volume's IOPS or throughput", sync)
	}
	report(Warning, fmt.Sprintf("writes wait for %s: it stores an entry in %v, and the other nodes in at most %v", id, writes[id], others), fix(cause))
	return ""
}
