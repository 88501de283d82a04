// Package clock keeps the cluster time and wall time that a Raft group's entries are stamped with.
package clock

import (
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine/proto"
)

// Clock estimates the cluster time and the wall time for an entry's timestamp (R9).
//
// Cluster time is the maximum, over all timestamps received in the current term, of the timestamp plus the monotonic time since its
// arrival. Timestamps arrive with stored entries, and with the leader's status messages when the cluster is idle. Cluster time therefore
// advances on every node, a new leader continues within about one network delay of the old one, and time stops only while no node runs. The
// first timestamp of a new term replaces the estimate even if it is lower; otherwise a node that ran longer than its leader would be ahead,
// and would end leases early once elected. This node's own timestamps never replace the estimate, which would lose each entry's latency.
//
// Wall time is this machine's clock while that is close to the agreed date, and otherwise the agreed date. A virtual clock also keeps the
// applied state's lead over real time. Leases, delays and retention never read it.
type Clock struct {
	// mono and wall are the machine's clocks unless a test replaces them.
	mono func() time.Time
	wall func() time.Time
	// virtual is set if wall time keeps its lead over real time after a proto.Advance command.
	virtual bool

	mu sync.Mutex
	// base is the cluster time at the monotonic time at.
	base int64
	at   time.Time
	// applied is the time of the applied state.
	applied proto.Date
	// term is the newest Raft term whose leader's timestamp this clock has seen.
	term uint64
	// stamped is the highest cluster time this node has given to an entry.
	stamped int64
	// adopted is the newest term whose leader's time has replaced the estimate.
	adopted uint64
	// continuous is set while the estimate continues that of a leader that was serving.
	continuous atomic.Bool
}

// New returns a clock that continues from the recovered timestamp and its term.
func New(mono, wall func() time.Time, virtual bool, term uint64, recovered proto.Stamp) *Clock {
	return &Clock{mono: mono, wall: wall, virtual: virtual, term: term, adopted: term, base: recovered.Cluster, at: mono(),
		applied: proto.Date{Cluster: recovered.Cluster, Wall: recovered.Wall}}
}

// SeeTerm records a term found in the log at start, so that its timestamps are not mistaken for a new leader's.
func (c *Clock) SeeTerm(term uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.term = max(c.term, term)
}

// Follow updates cluster time from the timestamp of an entry of the given term.
func (c *Clock) Follow(term uint64, s proto.Stamp) {
	now := c.mono()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.followLocked(term, s.Cluster, now)
}

// Applied is Follow for an applied entry or snapshot. It also updates the date.
func (c *Clock) Applied(term uint64, s proto.Date) {
	now := c.mono()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.followLocked(term, s.Cluster, now)
	c.applied = s
}

func (c *Clock) followLocked(term uint64, cluster int64, now time.Time) {
	if term > c.term {
		c.term = term
		if cluster > c.stamped {
			if cluster < c.clusterLocked(now)-DateTolerance {
				c.continuous.Store(false) // the leader has restarted, and may fail before it counts the downtime
			}
			c.setLocked(cluster, now)
		}
	}
	// Keep the higher of the entry's timestamp and the current estimate of cluster time, so that the clock runs at the monotonic rate.
	// Resetting to every timestamp would lose each entry's commit latency.
	if cluster > c.clusterLocked(now) {
		c.base, c.at = cluster, now
	}
}

// Hear updates the clock from the cluster time in a serving leader's status message.
func (c *Clock) Hear(term uint64, cluster int64) {
	now := c.mono()
	c.mu.Lock()
	defer c.mu.Unlock()
	if term < c.term {
		return
	}
	// A former leader may have stamped entries, which were lost, beyond the time at which this one resumed.
	newer := term > c.adopted && (cluster > c.stamped || term == c.term)
	c.term = term
	c.continuous.Store(true)
	if newer || cluster > c.clusterLocked(now) {
		c.setLocked(cluster, now)
	}
}

// setLocked sets the cluster time at now.
func (c *Clock) setLocked(cluster int64, now time.Time) {
	c.base, c.at, c.adopted = cluster, now, c.term
}

func (c *Clock) clusterLocked(now time.Time) int64 { return c.base + now.Sub(c.at).Milliseconds() }

// stampLocked converts readings of the machine's clocks to an entry's timestamps.
func (c *Clock) stampLocked(mono time.Time, wall int64) proto.Stamp {
	cluster := c.clusterLocked(mono)
	if agreed := cluster + c.applied.Offset; c.applied.Agreed && max(wall-agreed, agreed-wall) > proto.DateSkewMax {
		wall = agreed
	}
	if c.virtual {
		wall = max(wall, cluster+c.applied.Wall-c.applied.Cluster)
	}
	return proto.Stamp{Cluster: cluster, Wall: wall}
}

// Stamp returns the timestamps for a log entry that is proposed now. The engine keeps wall time from decreasing. If the entry did so
// itself, one in flight would undo a reset of the date.
func (c *Clock) Stamp() proto.Stamp {
	mono, wall := c.mono(), c.Date()
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.stampLocked(mono, wall)
	c.stamped = max(c.stamped, s.Cluster)
	return s
}

// Now returns the times at which a log entry proposed now would be applied.
func (c *Clock) Now() proto.Stamp {
	mono, wall := c.mono(), c.Date()
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.stampLocked(mono, wall)
	s.Wall = max(s.Wall, c.applied.Wall)
	return s
}

// Cluster returns the cluster time of Now, without reading the wall clock.
func (c *Clock) Cluster() int64 {
	mono := c.mono()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.clusterLocked(mono)
}
