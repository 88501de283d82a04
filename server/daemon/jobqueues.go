package daemon

import (
	"slices"

	"tercet.dev/tercet/internal/input/glob"
	"tercet.dev/tercet/server/internal/jobqueues"
)

func (n *Node) openJobQueues() {
	o := jobqueues.Options{Node: n.Raft}
	if valkey := &n.cfg.Valkey; valkey.Upstream != nil {
		o.OnUpstream = func(db int, key string) bool {
			return db != 0 || !slices.ContainsFunc(valkey.UpstreamKeep, func(pattern string) bool { return glob.Match(pattern, key) })
		}
	}
	n.jobQueues = jobqueues.New(o)
	n.onClose(n.jobQueues.Close)
	n.registry.MustRegister(n.jobQueues)
}
