package fanout

import (
	"sync"

	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/tasks"
)

// Receiver delivers each node's messages in the order of their arrival. A publisher stops waiting for a slow node,
// so several of its messages can arrive together. The zero value is ready for use.
type Receiver struct {
	mu sync.Mutex
	// last is closed once a node's latest message has been delivered.
	last map[peer.ID]chan struct{}
}

// Take calls deliver in group, after the earlier calls for the same node have returned. It does not block, because the
// connection also carries commands. It returns false if the group is stopping.
func (r *Receiver) Take(group *tasks.Group, from peer.ID, deliver func()) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	previous, done := r.last[from], make(chan struct{})
	if r.last == nil {
		r.last = map[peer.ID]chan struct{}{}
	}
	r.last[from] = done
	return group.Go(func() {
		defer close(done)
		if previous != nil {
			<-previous
		}
		deliver()
	})
}
