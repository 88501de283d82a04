//go:build integration

package cells

import (
	"fmt"
	"testing"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

func TestCellThatAnotherReachesIsNotGivenUp(t *testing.T) {
	in := start(t, 1, 1, 1)
	root, dir := in.at(0), in.save()
	in.cut(0, 1)
	root.awaitUp(2)
	contains(t, root.do("POST /v1/cells/1/remove?force=true", "").body, "still running")

	for cell := range 2 {
		clone := node{in.newCluster(cell, 1).Nodes[0], in}
		in.Partition(func(a, b *harness.Node) bool {
			return a == clone.Node && b == in.at(cell).Node || a == root.Node && b == in.at(1).Node || b == root.Node && a == in.at(1).Node
		})
		clone.cli("", fmt.Sprintf("backup restore %s --cell %d --data %s --node-id %s", dir, cell, clone.Data, clone.ID))
		in.Start(clone.Node)
		in.until("a leader", func() error { return differs(parse[wire.Cluster](clone.do("GET /v1/cluster", "")).Leader, clone.ID) })
		out, _ := []node{clone, root}[cell].run("", "cell add "+clone.URL())
		contains(t, out, "still running")
	}
}

func TestCellThatSendsHeartbeatsIsNotGivenUp(t *testing.T) {
	in := start(t, 1, 1)
	in.Kill(in.at(1).Node)
	in.at(1).Start() // without its proxy, so that only its own connections work
	in.at(1).awaitUp(2)
	in.at(0).awaitUp(1)
	contains(t, in.at(0).do("POST /v1/cells/1/remove?force=true", "").body, "still running")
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
