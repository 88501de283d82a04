package raft

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/insync"
	"tercet.dev/tercet/raft/internal/recent"
)

// latency holds a node's recent delays, from which the leader and `tercet doctor` tell which zone is slow.
type latency struct {
	syncMedian recent.Median
	syncMean   recent.Mean
	// timers is how late a timer's goroutine runs, which shows a lack of processor time.
	timers recent.Mean
	// suspectSince is when this node's disk became a suspect, or nil (see yield.go).
	suspectSince atomic.Pointer[time.Time]
	// limitUntil is when the limit on reads ends. Only Node.exchange uses it.
	limitUntil time.Time
}

func (l *latency) observeSync(d time.Duration) {
	now := time.Now()
	l.syncMedian.Add(now, d)
	l.syncMean.Add(now, d)
}

// observeTimer is called by a goroutine that has waited since idleFrom for a timer that was due then.
func (l *latency) observeTimer(idleFrom, due time.Time) {
	now := time.Now()
	l.timers.Add(now, min(now.Sub(idleFrom), now.Sub(due)))
}

// syncReport returns this node's part in finding a slow zone, or nil if its settings keep such zones in sync.
func (n *Node) syncReport() *insync.Syncs {
	if n.cfg.SlowDiskMargin < 0 || n.cfg.Durability == All {
		return nil
	}
	median, count := n.latency.syncMedian.Get()
	return &insync.Syncs{Median: median, Count: count}
}

// describeSlowDisk returns NodeStatus.SlowDisk for the slow zone.
func describeSlowDisk(z insync.SlowZone, inSync bool) string {
	figures := fmt.Sprintf("a sync takes %s, and at most %s on the other nodes", milliseconds(z.Median), milliseconds(z.Others))
	switch {
	case !z.Passing:
		return "has a slow disk: " + figures
	case inSync:
		return ""
	default:
		return "had a slow disk: now " + figures
	}
}

func milliseconds(d time.Duration) string {
	if d < 10*time.Millisecond {
		return fmt.Sprintf("%.1f ms", d.Seconds()*1000)
	}
	return fmt.Sprintf("%d ms", d.Milliseconds())
}

// slowDiskHint names the member with a slow disk, and what follows from it. It is empty if there is none.
func slowDiskHint(nodes []NodeStatus) string {
	for _, node := range nodes {
		switch {
		case node.SlowDisk == "":
		case node.InSync:
			return fmt.Sprintf("%s %s; publishes wait for it, so check its volume", node.ID, node.SlowDisk)
		default:
			return fmt.Sprintf("%s %s; it is out of the in-sync set until its volume has been fast for %.0f s",
				node.ID, node.SlowDisk, insync.PassFor.Seconds())
		}
	}
	return ""
}

var (
	recentSyncDesc = prometheus.NewDesc("tercet_wal_recent_fsync_seconds",
		"Mean time of a sync of the log, in a typical one of the last ten seconds; 0 on an idle node.", nil, nil)
	schedulingDesc = prometheus.NewDesc("tercet_scheduling_delay_seconds",
		"Mean time that the node waits for a processor, in a typical one of the last ten seconds.", nil, nil)
	zoneWriteDesc = prometheus.NewDesc("tercet_zone_write_seconds",
		"Mean time until a voter has a new entry on disk, in a typical one of the last ten seconds. Only a busy leader exports it.",
		[]string{"voter"}, nil)
	slowZoneDesc = prometheus.NewDesc("tercet_slow_zone_fsync_seconds",
		"Median sync time of a voter whose disk is much slower than the others', and otherwise 0. Only the leader exports it.",
		[]string{"voter"}, nil)
)

// latencyCollector exports a node's latency, and on the leader that of each zone.
type latencyCollector struct{ n *Node }

// Describe implements prometheus.Collector.
func (latencyCollector) Describe(out chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{recentSyncDesc, schedulingDesc, zoneWriteDesc, slowZoneDesc} {
		out <- desc
	}
}

// Collect implements prometheus.Collector.
func (c latencyCollector) Collect(out chan<- prometheus.Metric) {
	gauge := func(desc *prometheus.Desc, d time.Duration, labels ...string) {
		out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, d.Seconds(), labels...)
	}
	n, now := c.n, time.Now()
	ownSync := n.latency.syncMean.Get(now)
	gauge(recentSyncDesc, ownSync)
	gauge(schedulingDesc, n.latency.timers.Get(now))
	if n.replica.OpenTerm() == 0 {
		return
	}
	slow := n.replica.SlowZone()
	for _, id := range n.replica.Voters() {
		took := ownSync
		if id != n.id {
			took = n.replica.WriteTime(id)
		}
		if took > 0 {
			gauge(zoneWriteDesc, took, datadir.NameOf(id))
		}
		var slowSync time.Duration
		if id == slow.Node && !slow.Passing {
			slowSync = slow.Median
		}
		gauge(slowZoneDesc, slowSync, datadir.NameOf(id))
	}
}
