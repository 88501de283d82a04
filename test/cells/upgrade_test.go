//go:build integration

package cells

import (
	"fmt"
	"net/http"
	"net/url"
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

func TestCellOfAnOldReleaseCountsAsDownUntilItIsUpgraded(t *testing.T) {
	t.Parallel()
	for _, release := range []string{"0.3.0", "0.8.0"} {
		for forgotten := range 2 {
			t.Run(fmt.Sprint(release, " in cell ", forgotten), func(t *testing.T) { forgetCell(t, release, forgotten) })
		}
	}
}

// forgetCell upgrades one of two cells, starts the other with its old release, and upgrades it later.
func forgetCell(t *testing.T, release string, forgotten int) {
	in := startWith(t, harness.BinaryOfRelease(t, release), 1, 1)
	root, old, upgraded := in.at(0), in.at(forgotten), in.at(1-forgotten)
	topics := []string{"first", "moved"} // by cell
	for _, topic := range topics {
		root.ok("PUT /v1/topics/"+topic+"/groups/g", `{"settings":{"maxDeliveries":7}}`)
	}
	root.move("moved", 1)
	root.awaitDrained("moved")
	in.upgrade(1 - forgotten)
	in.Start(old.Node)
	in.until("the warning", func() error { return differs(upgraded.logged("stop all its nodes, upgrade them"), true) })
	for cell, topic := range topics {
		in.at(cell).awaitUp(1)
		in.at(cell).publish(topic, "apart")
		in.at(1-cell).refuses("cell_unavailable", "POST /api/v3/topic/"+topic, "refused")
	}
	out, _ := upgraded.run("", "doctor")
	contains(t, out, "so upgraded cells count it as down")

	old.Binary = in.binary
	in.restart(forgotten)
	for cell, topic := range topics {
		other := in.at(1 - cell)
		equal(t, "level", parse[wire.Cluster](other.ok("GET /v1/cluster", "")).Level, feature.Oldest)
		equal(t, "messages of "+topic, other.consume(topic, "g"), "apart")
	}
	// This setting needs the oldest level, and no finalize.
	root.ok("PATCH /v1/topics/moved/groups/g", `{"park":true,"deadLetterTopic":"failed"}`)
	g := parse[wire.Group](in.at(1).ok("GET /v1/topics/moved/groups/g?rates=false", ""))
	equal(t, "maxDeliveries", g.Settings.MaxDeliveries, 7)
	root.publish("moved", "x")
	_, parked := root.reject("moved")
	equal(t, "parked", parked, true)
}

func TestCellsOfTheLastReleaseUpgradeOneByOne(t *testing.T) {
	in := startWith(t, harness.ReleasedBinary(t), 1, 1)
	root := in.at(0)
	root.ok("PUT /v1/topics/t/groups/g", "{}")
	root.move("t", 1)
	for _, cell := range []int{1, 0} {
		in.at(cell).Binary = harness.Binary(t)
		in.restart(cell)
		root.ok("PATCH /v1/topics/t/groups/g", fmt.Sprintf(`{"maxDeliveries":%d}`, 5+cell))
		root.publish("t", "x")
		equal(t, "messages", in.at(1).consume("t", "g"), "x")
	}
}

// The first cell is at level 11 and the second at 10, as after a finalize that has reached only one.
func TestWorkersNeedTheLevelOfEveryCell(t *testing.T) {
	in := start(t, 1)
	in.binary = harness.BinaryOfRelease(t, "0.12.0")
	root, added := in.at(0), in.newCluster(1, 1)
	in.Start(added.Nodes[0])
	added.WaitInSync(added.Zones()...)
	root.cli("", "cell add "+added.Nodes[0].URL())
	in.cells = append(in.cells, added)
	in.awaitAll()
	for _, topic := range []string{"first", "moved"} {
		root.ok("PUT /v1/topics/"+topic+"/groups/g", "{}")
	}
	root.move("moved", 1)
	root.awaitDrained("moved")
	receive := func(topic string, header ...string) response {
		root.publish(topic, "x")
		root.publish(topic, "x")
		return root.do("POST /api/v3/topic/"+topic+"/consumer/g", "", append(header, "Accept", wire.MediaJSON)...)
	}
	type leases struct {
		Messages []struct{ ReceiptHandle string }
	}
	lease := "PATCH /api/v3/topic/moved/consumer/g/lease/" + url.PathEscape(parse[leases](receive("moved")).Messages[0].ReceiptHandle)
	interrupted := root.do(lease, `{"visibilityTimeoutSeconds":0,"release":true}`, wire.HeaderInterrupted, "1")
	equal(t, "the status of an interruption", interrupted.status, http.StatusOK)
	equal(t, "the status of a receive ahead", receive("moved", wire.HeaderReceiveAhead, "1").status, http.StatusNoContent)
	equal(t, "the invitation", receive("first").header.Get(wire.HeaderReceiveAhead), "")

	in.at(1).Binary = harness.Binary(t)
	in.restart(1)
	root.cli("", "cluster finalize")
	in.until("the invitation", func() error { return differs(receive("moved").header.Get(wire.HeaderReceiveAhead), "1") })
}
