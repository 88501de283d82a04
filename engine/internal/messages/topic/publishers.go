package topic

import "tercet.dev/tercet/internal/limits"

// publishers remembers when each deployment last published. It is not replicated.
type publishers struct {
	last map[uint64]int64
	// since is the cluster time from which last is complete.
	since int64
}

// NotePublisher records that a deployment (0: none) publishes now.
func (ts *Set) NotePublisher(dep uint64) {
	if dep == 0 {
		return
	}
	p, now := &ts.publishers, ts.Store.Stamp.Cluster
	if len(p.last) > limits.DeploymentsPerGroupMax {
		*p = publishers{since: now}
	}
	if p.last == nil {
		p.last = make(map[uint64]int64)
	}
	p.last[dep] = now
}

// LastPublish returns a cluster time after which a deployment has published nothing.
func (ts *Set) LastPublish(dep uint64) int64 {
	return max(ts.publishers.last[dep], ts.publishers.since)
}
