package raft

import (
	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/internal/sys/headroom"
	"tercet.dev/tercet/raft/internal/replica"
)

// metrics holds the node's Prometheus collectors. Where possible, gauges are computed at scrape time.
type metrics struct {
	registry   *prometheus.Registry
	registerer prometheus.Registerer
	collectors []prometheus.Collector
	replica    replica.Metrics
	fsync      prometheus.Histogram
	synced     prometheus.Counter
}

func newMetrics(n *Node) *metrics {
	m := &metrics{registry: prometheus.NewRegistry(), registerer: n.cfg.Registerer}
	if m.registerer == nil {
		m.registerer = m.registry
	}
	m.replica.IsLeader = prometheus.NewGauge(prometheus.GaugeOpts{Name: "tercet_raft_is_leader",
		Help: "1 while this node is the leader."})
	m.replica.LeaderChanges = prometheus.NewCounter(prometheus.CounterOpts{Name: "tercet_raft_leader_changes_total",
		Help: "Times this node gained or lost leadership."})
	m.fsync = prometheus.NewHistogram(prometheus.HistogramOpts{Name: "tercet_wal_fsync_duration_seconds",
		Help:    "Time to write and sync one batch of the write-ahead log.",
		Buckets: []float64{.00005, .0001, .0002, .0004, .0008, .0016, .0032, .0064, .0128, .0256, .0512, .1, .2, .4, .8, 1.6, 3.2}})
	m.synced = prometheus.NewCounter(prometheus.CounterOpts{Name: "tercet_wal_synced_bytes_total",
		Help: "Bytes written by the synced batches of the write-ahead log."})
	m.replica.Checkpoint = prometheus.NewHistogram(prometheus.HistogramOpts{Name: "tercet_checkpoint_duration_seconds",
		Help:    "Time to make the engine's state durable.",
		Buckets: prometheus.ExponentialBuckets(.001, 2, 14)})
	gauge := func(name, help string, f func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 {
			if !n.running() {
				return 0
			}
			return f()
		})
	}
	m.add(n.log, m.replica.IsLeader, m.replica.LeaderChanges, m.fsync, m.synced, m.replica.Checkpoint,
		gauge("tercet_insync_zones", "Zones in the in-sync set; without a quorum, those of them that this node reaches.", func() float64 { return float64(len(n.Status().InSync)) }),
		gauge("tercet_intended_zones", "Zones that durability all requires.", func() float64 { return float64(n.Status().IntendedZones) }),
		gauge("tercet_raft_reachable_voters", "Voters that this node reaches, itself included.", func() float64 { return float64(n.quorum().reachable()) }),
		gauge("tercet_raft_has_quorum", "1 while this node reaches a leader or a majority of the voters, also during an election.", func() float64 { return oneIf(!n.quorum().lost()) }),
		gauge("tercet_raft_has_leader", "1 while this node knows a leader and reaches it.", func() float64 { return oneIf(n.quorum().leader != "") }),
		gauge("tercet_diverged_members", "Members whose replica differs from this node's, or that have stopped as diverged.",
			func() float64 { return float64(len(divergences(n.Status().Nodes))) }),
		gauge("tercet_raft_term", "The term this node is in.", func() float64 { return float64(n.replica.Raft.CurrentTerm()) }),
		gauge("tercet_raft_last_index", "The last entry of this node's log.", func() float64 { return float64(n.replica.Log.Last()) }),
		gauge("tercet_raft_durable_index", "The last entry this node's disk holds.", func() float64 { return float64(n.replica.Log.Durable()) }),
		gauge("tercet_raft_applied_index", "The last entry in the engine's state.", func() float64 {
			index, _ := n.replica.Engine.Applied()
			return float64(index)
		}),
		gauge("tercet_raft_commit_lag_entries", "Entries of the log that are not applied yet.", func() float64 {
			index, _ := n.replica.Engine.Applied()
			return float64(n.replica.Log.Last()) - float64(index)
		}),
		gauge("tercet_raft_leader_contact_seconds", "Time since this node last heard from a leader.", func() float64 { return n.lag().Seconds() }),
		gauge("tercet_checkpoint_index", "The last entry covered by the durable checkpoint.", func() float64 { return float64(n.replica.Engine.Durable().Index) }),
		gauge("tercet_wal_unsynced_bytes", "Bytes of the log that wait for the disk.", func() float64 {
			bytes, _ := n.wal.Unsynced()
			return float64(bytes)
		}),
		gauge("tercet_memory_limit_bytes", "Memory limit of the process: the lowest of --memory-limit, its cgroup's and the machine's.", func() float64 {
			return float64(headroom.Current().Limit)
		}),
		gauge("tercet_memory_held_bytes", "Memory in use, apart from garbage, evictable caches and passing large requests.", func() float64 {
			return float64(headroom.Current().Held)
		}),
		gauge("tercet_memory_threshold_bytes", "Held memory from which new topics and groups are refused.", func() float64 {
			return float64(headroom.Current().Threshold)
		}),
		gauge("tercet_spill_bytes", "Disk space of the indexes that exceed their share of memory.", func() float64 {
			return float64(n.replica.Engine.SpillBytes())
		}),
		gauge("tercet_disk_free_bytes", "Free bytes of the data directory's file system.", func() float64 {
			free, _ := n.space()
			return float64(free)
		}),
		gauge("tercet_disk_reserve_bytes", "Free bytes below which this node stores no publishes.", func() float64 {
			_, reserve := n.space()
			return float64(reserve)
		}),
		gauge("tercet_live_bytes", "Estimated bytes of the messages that have neither expired nor been removed.", func() float64 {
			return float64(n.replica.Engine.DiskUsage(n.replica.Clock.Now().Cluster).Live)
		}),
		gauge("tercet_stored_bytes", "Bytes of the message store on disk, including space not yet reclaimed. The write-ahead log takes up to 600 MiB more, unless a member is behind.", func() float64 {
			return float64(n.replica.Engine.DiskUsage(0).Stored)
		}),
		gauge("tercet_requests_outstanding", "Commands accepted by this node that are waiting for an outcome.", func() float64 { return float64(n.sessions.Outstanding()) }),
		gauge("tercet_receives_parked", "Long polls waiting on this node as the leader.", func() float64 { return float64(n.replica.Service.Parked()) }),
		gauge("tercet_unsettled_full", "1 while the cluster-wide limit on unacknowledged messages is reached, so that groups with many of them receive no new ones.", func() float64 { return oneIf(n.replica.Engine.Full()) }),
		gauge("tercet_publishes_awaiting_zones", "Applied publishes that wait for the disks of the zones they require.", func() float64 { return float64(n.replica.Service.AwaitingZones()) }),
		gauge("tercet_date_ahead_seconds", "How far the cluster's timestamps are ahead of the nodes' clocks. Timestamps and schedules stand still for that long.",
			func() float64 { return n.replica.Clock.Ahead().Seconds() }),
		gauge("tercet_date_set_back_seconds", "How far the nodes' clocks have gone back. That much downtime does not count for the expiry of keys.",
			func() float64 { return n.replica.Clock.SetBack().Seconds() }),
		gauge("tercet_raft_stalled", "1 while this node's disk is stalled.", func() float64 { return oneIf(n.replica.Stalled() && n.stuck() == nil) }),
		gauge("tercet_raft_stuck", "1 while a loop that got stuck as this node was leading has not recovered.", func() float64 { return oneIf(n.stuck() != nil) }),
	)
	return m
}

func (m *metrics) add(log hclog.Logger, collectors ...prometheus.Collector) {
	m.collectors = append(m.collectors, collectors...)
	for _, c := range collectors {
		if err := m.registerer.Register(c); err != nil {
			log.Warn("metric is not exported", "error", err)
		}
	}
}

// unregister removes the metrics from the registry, which may outlive the node.
func (m *metrics) unregister() {
	for _, c := range m.collectors {
		m.registerer.Unregister(c)
	}
}

func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
