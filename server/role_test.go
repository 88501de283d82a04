package server

import (
	"testing"

	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server/wire"
)

func TestRoleHeader(t *testing.T) {
	nodes := nodetest.Start(t, 3)
	var bases []string
	for _, n := range nodes {
		_, base := start(t, Options{Backend: n})
		bases = append(bases, base)
	}
	// agree reports whether a probe, a send and an error of each node name its role.
	agree := func() bool {
		status := nodes[0].Status()
		for i, base := range bases {
			want := "follower; cluster=" + status.ClusterID
			if nodes[i].Status().ID == status.Leader {
				want = "leader; cluster=" + status.ClusterID
			}
			for _, r := range [][2]string{{"GET", "/livez"}, {"POST", "/api/v3/topic/t"}, {"GET", "/v1/topics/missing"}} {
				if call(t, r[0], base+r[1], nil).header.Get(wire.HeaderRole) != want {
					return false
				}
			}
		}
		return status.Leader != ""
	}
	waitFor(t, agree)
	waitFor(t, func() bool { return nodes[0].TransferLeadership(t.Context(), "") == nil })
	waitFor(t, agree)
}
