//go:build integration

package cells

import (
	"strings"
	"testing"

	"tercet.dev/tercet/server/wire"
)

func TestJoiningOutlastsAnElection(t *testing.T) {
	in := start(t, 3, 1)
	c := in.newCluster(2, 3)
	for _, n := range c.Nodes {
		in.Start(n)
	}
	c.WaitInSync(c.Zones()...)
	roots, leader := in.cells[0].Followers()
	followers, victim := c.Followers()
	root, joining := node{leader, in}, node{followers[0], in}
	token := root.ok("POST /v1/cells/tokens", "").body
	roots[1].Pause() // the first cell waits for this node after it has registered the new one
	joined := make(chan response, 1)
	go func() { joined <- joining.do("POST /v1/cells/join", token) }()
	in.until("the registration", func() error {
		return differs(strings.Contains(root.ok("GET /metrics", "").body, `tercet_cell_up{cell="2"}`), true)
	})
	in.Kill(victim)
	roots[1].Resume()
	in.until("a step to fail", func() error { return differs(len(joined) > 0 || joining.logged("cannot finish joining yet"), true) })
	in.Start(victim)
	r := <-joined
	equal(t, r.body, parse[wire.Cell](r).State, wire.CellActive)
}
