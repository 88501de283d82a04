// Package clock keeps the cluster time and wall time that a Raft group's entries are stamped with.
package clock

import (
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine"
)

// Clock estimates the cluster time and the wall time for an entry's timestamp (R9).
//
// Cluster time is the maximum, over all timestamps received in the current term, of the timestamp plus the monotonic time since its
// arrival. Timestamps arrive with stored entries, and with the leader's status messages when the cluster is idle. Cluster time therefore
// advances on every node, a new leader continues within about one network delay of the old one, and time stops only while no node runs. The
// first timestamp of a new term replaces the estimate even if it is lower; otherwise a node that ran longer than its leader would be ahead,
// and would end leases early once elected. This node's own timestamps never replace the estimate, which would lose each entry's latency.
//
// Wall time is this machine's clock, but never lower than a timestamp already used. A virtual clock also keeps the last timestamp's
// lead over real time. Leases, delays and retention never read it.
type Clock struct {
	// mono and wall are time.Now unless a test replaces them.
	mono func() time.Time
	wall func() time.Time
	// virtual is set if wall time keeps its lead over real time after an engine.Advance command.
	virtual bool

	mu   sync.Mutex
	base engine.Stamp
	at   time.Time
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
func New(mono, wall func() time.Time, virtual bool, term uint64, recovered engine.Stamp) *Clock {
	return &Clock{mono: mono, wall: wall, virtual: virtual, term: term, adopted: term, base: recovered, at: mono()}
}

// SeeTerm records a term found in the log at start, so that its timestamps are not mistaken for a new leader's.
func (c *Clock) SeeTerm(term uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.term = max(c.term, term)
}

// Follow updates the clock from the timestamp of an entry of the given term.
func (c *Clock) Follow(term uint64, s engine.Stamp) {
	now := c.mono()
	c.mu.Lock()
	defer c.mu.Unlock()
	if term > c.term {
		c.term = term
		if s.Cluster > c.stamped {
			if s.Cluster < c.base.Cluster+now.Sub(c.at).Milliseconds()-DateTolerance {
				c.continuous.Store(false) // the leader has restarted, and may fail before it counts the downtime
			}
			c.setLocked(s.Cluster, now)
			if c.virtual {
				c.base.Wall = s.Wall
			}
		}
	}
	lead := now.Sub(c.at).Milliseconds()
	// Keep the higher of the entry's timestamp and the current estimate of cluster time, so that the clock runs at the monotonic rate.
	// Resetting to every timestamp would lose each entry's commit latency.
	if s.Cluster > c.base.Cluster+lead {
		c.base.Cluster, c.at = s.Cluster, now
		if s.Wall > c.base.Wall || !c.virtual {
			c.base.Wall = max(c.base.Wall, s.Wall)
		}
		return
	}
	c.base.Wall = max(c.base.Wall, s.Wall-c.virtualLead(lead))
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
	if newer || cluster > c.base.Cluster+now.Sub(c.at).Milliseconds() {
		c.setLocked(cluster, now)
	}
}

// setLocked sets the cluster time at now, without changing the wall time.
func (c *Clock) setLocked(cluster int64, now time.Time) {
	c.base.Wall += c.virtualLead(now.Sub(c.at).Milliseconds())
	c.base.Cluster, c.at, c.adopted = cluster, now, c.term
}

// virtualLead returns how many milliseconds to add to the last known wall time, given that lead milliseconds have passed since. That is
// lead for a virtual clock, and 0 for a real one, which reads the machine's clock.
func (c *Clock) virtualLead(lead int64) int64 {
	if c.virtual {
		return lead
	}
	return 0
}

// Stamp returns the cluster time and wall time for a log entry that is proposed now.
func (c *Clock) Stamp() engine.Stamp {
	s := c.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stamped = max(c.stamped, s.Cluster)
	return s
}

// Now returns the timestamps that a log entry proposed now would get.
func (c *Clock) Now() engine.Stamp {
	mono, wall := c.mono(), c.wall().UnixMilli()
	c.mu.Lock()
	defer c.mu.Unlock()
	lead := mono.Sub(c.at).Milliseconds()
	s := engine.Stamp{Cluster: c.base.Cluster + lead, Wall: max(c.base.Wall+c.virtualLead(lead), wall)}
	// Remember the wall time as a lower bound, so that it never goes backwards: a leader can timestamp a second entry before the first is
	// applied.
	c.base.Wall = max(c.base.Wall, s.Wall-c.virtualLead(lead))
	return s
}

// Cluster returns the cluster time of Now, without reading the wall clock.
func (c *Clock) Cluster() int64 {
	mono := c.mono()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.base.Cluster + mono.Sub(c.at).Milliseconds()
}
