//go:build integration

package cells

import (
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
	for _, n := range []node{root, other} {
		in.Kill(n.Node)
		n.Binary = harness.Binary(t)
	}
	in.Start(other.Node)
	other.awaitUp(1)
	other.publish("t", "later")
	in.Start(root.Node)
	in.awaitAll()
	root.ok("PATCH /v1/topics/t/groups/g", `{"maxDeliveries":9}`) // which first applies what waits
	equal(t, "messages", root.consume("t", "g"), "later")
	equal(t, "warning", root.logged("command=purge") || root.logged(`"command":"purge"`), true)
}
