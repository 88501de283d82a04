//go:build integration

package cells

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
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

func TestEveryNodeCanUseACellOnceItIsAdded(t *testing.T) {
	in := start(t, 3, 1)
	c := in.newCluster(2, 1)
	in.Start(c.Nodes[0])
	c.WaitInSync(c.Zones()...)
	roots := in.cells[0].Nodes
	late, joining := node{roots[2], in}, node{c.Nodes[0], in}
	late.ok("PUT /v1/topics/t", "{}")
	token := late.ok("POST /v1/cells/tokens", "").body
	in.Partition(func(a, b *harness.Node) bool { return a == late.Node && b == joining.Node })
	moved := make(chan response, 1)
	go func() {
		joining.do("POST /v1/cells/join", token)
		moved <- late.do("POST /v1/topics/t/move", `{"cell":2}`)
	}()
	in.at(0).awaitUp(3)
	defer time.AfterFunc(500*time.Millisecond, func() { in.Partition(nil) }).Stop() // the delay of that node's connection
	r := <-moved
	equal(t, r.body, r.status, http.StatusOK)
}

func TestClusterBelowTheInstallationsLevelCannotJoin(t *testing.T) {
	in := start(t, 1, 1)
	root := in.at(0)
	root.ok("PUT /v1/topics/t", "{}")
	root.move("t", 1) // which records the installation's level, if the join has not
	for i, release := range []string{"0.3.0", "0.8.0", "0.11.0"} {
		in.binary = harness.BinaryOfRelease(t, release)
		c := in.newCluster(2+i, 1)
		in.Start(c.Nodes[0])
		c.WaitInSync(c.Zones()...)
		out, _ := root.run("", "cell add "+c.Nodes[0].URL())
		contains(t, out, fmt.Sprint("the other cells are at feature level ", feature.Max))
		equal(t, "cells", len(parse[wire.Cells](root.ok("GET /v1/cells", "")).Cells), 2)
	}
}

// A first cell without others records no level above the oldest, so that a cluster of the last release can join.
func TestSecondCellNeedsOnlyTheOldestLevel(t *testing.T) {
	in := start(t, 1)
	root := in.at(0)
	for i, c := range []struct {
		release, says string
		cells         int
	}{{"0.8.0", fmt.Sprint("the other cells are at feature level ", feature.Oldest), 1}, {"0.11.0", "", 2}} {
		in.binary = harness.BinaryOfRelease(t, c.release)
		added := in.newCluster(1+i, 1)
		in.Start(added.Nodes[0])
		added.WaitInSync(added.Zones()...)
		out, _ := root.run("", "cell add "+added.Nodes[0].URL())
		contains(t, out, c.says)
		equal(t, out, len(parse[wire.Cells](root.ok("GET /v1/cells", "")).Cells), c.cells)
	}
}

func TestFirstCellFromBeforeFinalizationMustBeFinalized(t *testing.T) {
	in := startWith(t, harness.BinaryOfRelease(t, "0.11.0"), 1, 1)
	in.upgrade(0, 1)
	in.awaitAll()
	dir := in.save()
	in.at(0).cli("", "cluster finalize")
	in.until("the first cell to hear of it", func() error {
		return differs(parse[wire.Cells](in.at(0).ok("GET /v1/cells", "")).Cells[1].Level, feature.Max)
	})
	in.at(0).ok("PUT /v1/topics/t", "{}")
	in.at(0).move("t", 1) // which records the installation's level
	root := in.restore(0, dir)
	in.at(1).awaitUp(1)
	out, _ := root.run("", "cell add "+root.URL())
	contains(t, out, fmt.Sprint("the other cells are at feature level ", feature.Max))
}
