package console

import (
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/raft"
)

const (
	electionsMax = 20
	// fsyncWindow is the time that the fsync latency on the cluster page covers.
	fsyncWindow = time.Minute
)

// election says when a node first saw the leader of a term, in Unix ms.
type election struct {
	At     int64  `json:"at"`
	Term   uint64 `json:"term"`
	Leader string `json:"leader"`
}

// fsyncLatency summarises a node's recent fsync durations, and is zero if there were none. P99Seconds is the upper bound of a histogram
// bucket.
type fsyncLatency struct {
	Count       uint64  `json:"count"`
	MeanSeconds float64 `json:"meanSeconds"`
	P99Seconds  float64 `json:"p99Seconds"`
}

// observer remembers this node's recent elections and disk statistics.
type observer struct {
	mu        sync.Mutex
	elections []election
	disks     []raft.DiskStats
}

func (o *observer) noteLeader(at time.Time, term uint64, leader string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if n := len(o.elections); leader != "" && (n == 0 || o.elections[n-1].Term < term) {
		o.elections = append(o.elections[max(n+1-electionsMax, 0):], election{at.UnixMilli(), term, leader})
	}
}

func (o *observer) recentElections() []election {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.elections)
}

func (o *observer) noteDisk(d raft.DiskStats) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.disks = append(o.disks[max(len(o.disks)-int(fsyncWindow/sampleInterval), 0):], d)
}

// latency returns the fsync latency over the window, from the difference between now and the oldest stored histogram.
func (o *observer) latency(now raft.DiskStats) fsyncLatency {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.disks) == 0 || o.disks[0].Syncs >= now.Syncs {
		return fsyncLatency{}
	}
	base := o.disks[0]
	l := fsyncLatency{Count: now.Syncs - base.Syncs}
	l.MeanSeconds = (now.SyncSeconds - base.SyncSeconds) / float64(l.Count)
	for i, b := range now.SyncBuckets {
		l.P99Seconds = b.Seconds
		if 100*(b.Count-base.SyncBuckets[i].Count) >= 99*l.Count {
			break
		}
	}
	return l
}
