package server

import (
	"net/http"
	"sync/atomic"

	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// roleHeader sets wire.HeaderRole. It builds a value only when that changes.
type roleHeader struct {
	// node is nil for a gateway.
	node request.Cluster
	last atomic.Pointer[role]
}

type role struct {
	leads   bool
	cluster string
	value   []string
}

func (h *roleHeader) set(header http.Header) {
	if h.node == nil {
		return
	}
	cluster := h.node.ClusterID()
	if cluster == "" {
		return
	}
	_, leads := h.node.Leading()
	r := h.last.Load()
	if r == nil || r.leads != leads || r.cluster != cluster {
		name := "follower"
		if leads {
			name = "leader"
		}
		r = &role{leads, cluster, []string{name + "; cluster=" + cluster}}
		h.last.Store(r)
	}
	header[wire.HeaderRole] = r.value
}
