package failover

import (
	"net/http"
	"strings"
	"time"

	"tercet.dev/tercet/server/wire"
)

const (
	// searchInterval is the least time between two searches for the leader.
	searchInterval = 10 * time.Second
	// returnAfter is how long a node that was left is not chosen for being the leader. Otherwise the client would keep
	// returning to a leader that it reaches badly.
	returnAfter = time.Minute
)

type leaderSearch struct {
	enabled bool
	// next is the earliest time of the next search.
	next time.Time
}

// A role is what a node has last said in wire.HeaderRole.
type role struct{ header, name, cluster string }

// PreferLeader makes the List move from a follower to the leader of the same cluster, which saves each request a hop. Call
// Close when the List is no longer used.
func (l *List) PreferLeader() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.leader.enabled = !l.pinned
}

// searchLeader probes the other nodes if the current one is a follower. preferIfLeader acts on their responses.
func (l *List) searchLeader() {
	if !l.leader.enabled || l.current.role.name != "follower" {
		return
	}
	now := time.Now()
	if now.Before(l.leader.next) {
		return
	}
	l.leader.next = now.Add(searchInterval)
	for _, n := range l.others(l.current) {
		if now.Sub(n.leftAt) >= returnAfter {
			n.startProbe()
		}
	}
}

func (n *Node) noteRole(h http.Header) {
	if header := h.Get(wire.HeaderRole); header != n.role.header {
		n.role = parseRole(header)
	}
}

// preferIfLeader follows a response that shows the node to be ready.
func (n *Node) preferIfLeader() {
	l := n.list
	if l.leader.enabled && l.current.role.name == "follower" && l.current.isLedBy(n) && time.Since(n.leftAt) >= returnAfter {
		l.current = n
	}
}

// isLedBy reports whether m says that it leads n's cluster.
func (n *Node) isLedBy(m *Node) bool {
	return m.role.name == "leader" && m.role.cluster != "" && m.role.cluster == n.role.cluster
}

func parseRole(header string) role {
	name, parameters, _ := strings.Cut(header, ";")
	r := role{header: header, name: strings.TrimSpace(name)}
	for parameter := range strings.SplitSeq(parameters, ";") {
		if cluster, ok := strings.CutPrefix(strings.TrimSpace(parameter), "cluster="); ok {
			r.cluster = cluster
		}
	}
	return r
}
