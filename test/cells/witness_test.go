//go:build integration

package cells

import (
	"fmt"
	"testing"

	"tercet.dev/tercet/server/wire"
)

func TestCellThatAnotherReachesIsNotGivenUp(t *testing.T) {
	in := start(t, 1, 1, 1)
	root := in.at(0)
	in.cut(0, 1)
	root.awaitUp(2)
	contains(t, root.do("POST /v1/cells/1/remove?force=true", "").body, "still running")
}

func TestCellThatRefusesConnectionsIsNotGivenUp(t *testing.T) {
	in := start(t, 1, 1)
	root, other, dir := in.at(0), in.at(1), in.save()
	clone := func(cell int) node {
		n := node{in.newCluster(cell, 1).Nodes[0], in}
		n.cli("", fmt.Sprintf("backup restore --live %s --cell %d --data %s --node-id %s", dir, cell, n.Data, n.ID))
		in.Start(n.Node)
		in.until("a leader", func() error { return differs(parse[wire.Cluster](n.do("GET /v1/cluster", "")).Leader, n.ID) })
		return n
	}
	first, second := clone(0), clone(1)
	in.Refuse(root.Node) // the other cell keeps its connection
	out, _ := first.run("", "cell add "+first.URL())
	contains(t, out, "still running")

	in.Refuse(other.Node) // after the restart, only its own heartbeats show that it runs
	in.Kill(root.Node)
	in.Start(root.Node)
	root.awaitUp(1)
	other.awaitUp(2)
	out, _ = root.run("", "cell add "+second.URL())
	contains(t, out, "still running")
	contains(t, root.do("POST /v1/cells/1/remove?force=true", "").body, "still running")
}

func TestReplyShowsItsChangeAcrossACut(t *testing.T) {
	in := start(t, 1, 1, 1)
	root := in.at(0)
	root.ok("PUT /v1/topics/t", "{}")
	root.move("t", 1)
	root.awaitDrained("t")
	root.ok("PUT /v1/topics/spread", "{}")
	root.ok("POST /v1/topics/spread/spread", "")
	in.cut(0, 1)
	root.awaitUp(2)
	for i := 1; i <= 6; i++ {
		r := in.at(i%2*2).ok(fmt.Sprint("PUT /v1/topics/t/groups/g", i/4), fmt.Sprintf(`{"settings":{"maxDeliveries":%d}}`, i))
		equal(t, "setting", fmt.Sprint(parse[wire.Group](r).Settings.MaxDeliveries), fmt.Sprint(i))
	}
	// A subscription may have created the group in cell 1.
	root.refuses("cell_unavailable", "DELETE /v1/topics/spread/groups/unknown", "")
}
