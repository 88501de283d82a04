//go:build integration

package cells

import (
	"net/http"
	"testing"

	"tercet.dev/tercet/test/harness"
)

func TestPurgeThatAnOlderReleaseLeftWaitingIsDropped(t *testing.T) {
	in := startWith(t, harness.BinaryOfRelease(t, "0.3.0"), 1, 1)
	root, other := in.at(0), in.at(1)
	root.ok("PUT /v1/topics/t/groups/g", "{}")
	root.move("t", 1)
	other.Pause()
	root.refuses("outcome_unknown", "POST /v1/topics/t/purge", "")
	in.upgrade(1)
	other.awaitUp(1)
	other.publish("t", "later")
	root.Binary = in.binary
	in.Start(root.Node)
	in.awaitAll()
	root.ok("PATCH /v1/topics/t/groups/g", `{"maxDeliveries":9}`) // which first applies what waits
	equal(t, "messages", root.consume("t", "g"), "later")
	equal(t, "warning", root.logged("command=purge") || root.logged(`"command":"purge"`), true)
}

func TestUnmigratedTopicTakesNoMessagesWithoutItsSettings(t *testing.T) {
	t.Parallel()
	for _, remedy := range []string{"remove", "restore"} {
		t.Run(remedy, func(t *testing.T) {
			in := startWith(t, harness.BinaryOfRelease(t, "0.3.0"), 1, 1)
			root, restore := in.at(0), in.backUp(1)
			for _, topic := range []string{"moved", "spread"} {
				root.cli("", "group create "+topic+" g --ordered")
				root.move(topic, 1)
			}
			root.ok("POST /v1/topics/spread/spread", "")
			root.awaitDrained("moved")
			in.upgrade(0)
			root.awaitUp(1)
			if remedy == "restore" {
				restore()
			} else {
				root.ok("POST /v1/cells/1/remove?force=true", "")
			}
			root.publish("spread", "x")
			equal(t, "receive", root.receive("moved", "other").status, http.StatusNoContent)
			root.cli("", "group create moved g --ordered")
			contains(t, root.do("POST /api/v3/topic/moved", "refused").body, "tercet topic create moved")
			root.cli("", "topic create moved")
			root.publish("moved", "x")
			equal(t, "messages", root.consume("moved", "g"), "x")
		})
	}
}
