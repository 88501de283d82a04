//go:build integration

package cells

import (
	"net/http"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// missRevocation revokes a token while the last cell is down, and returns its header value.
func (in *installation) missRevocation() string {
	old, last := in.authenticate(), len(in.cells)-1
	in.at(0).ok("PUT /v1/topics/t", "{}")
	in.at(0).move("t", last)
	in.Kill(in.at(last).Node)
	in.at(0).ok("DELETE /v1/tokens/old", "")
	return old
}

// awaitRejection publishes with a token until it is rejected, and fails if it is accepted first.
func (n node) awaitRejection(token string) {
	n.in.t.Helper()
	n.in.until("the token to be rejected", func() error {
		status := n.do("POST /api/v3/topic/t", "x", "Authorization", token).status
		equal(n.in.t, "accepted", status/100 == 2, false)
		return differs(status, http.StatusUnauthorized)
	})
}

func TestStartingCellWaitsForASlowOne(t *testing.T) {
	in := start(t, 1, 1)
	old, late := in.missRevocation(), in.at(1)
	in.cut(0, 1)
	in.Start(late.Node)
	// The first cell's delay is below the 3 s after which it counts as unreachable.
	time.AfterFunc(2200*time.Millisecond, func() { in.Partition(nil) })
	late.awaitRejection(old)
}

func TestCellCatchesUpFromANodeWithoutQuorum(t *testing.T) {
	in := start(t, 3, 1)
	followers, survivor := in.cells[0].Followers()
	old, late := in.missRevocation(), in.at(1)
	for _, n := range followers {
		in.Kill(n)
	}
	in.until("the quorum to be lost", func() error { return differs(survivor.Ready() == nil, false) })
	in.Start(late.Node)
	late.awaitRejection(old)
	late.publish("t", "x")
}

func TestOlderCopyDoesNotBringATokenBack(t *testing.T) {
	in := start(t, 1, 1, 1)
	in.authenticate()
	root, early, late := in.at(0), in.at(1), in.at(2)
	root.ok("PUT /v1/topics/t", "{}")
	root.move("t", 2)
	in.Kill(early.Node)
	brief := "Bearer " + parse[wire.CreatedToken](root.ok("POST /v1/tokens", `{"name":"brief","scopes":["publish"]}`)).Secret
	in.until("the token", func() error {
		return differs(late.do("POST /api/v3/topic/t", "x", "Authorization", brief).status/100, 2)
	})
	in.Kill(late.Node)
	root.ok("DELETE /v1/tokens/brief", "")
	in.Start(early.Node) // its tokens equal the first cell's, and its stamp is older than that of the other
	early.awaitUp(2)
	in.Kill(root.Node)
	in.Start(late.Node)
	late.awaitRejection(brief)
	early.awaitRejection(brief)
}

func TestRevocationNamesTheNodeOfAnotherCell(t *testing.T) {
	in := start(t, 1, 3)
	followers, _ := in.cells[1].Followers()
	old, root := in.authenticate(), in.at(0)
	root.publish("t", "x")
	absent := node{followers[0], in}
	in.Partition(func(a, b *harness.Node) bool { return a == absent.Node && b != root.Node })
	contains(t, root.cli("", "token revoke old"), "not in force yet on node 1/"+absent.ID+". ")
	equal(t, "a read of the first cell", absent.do("GET /v1/topics/t/messages?stale=true", "", "Authorization", old).status/100 == 2, false)
	absent.ok("GET /v1/topics?stale=true", "")
	in.Partition(nil)
	absent.awaitRejection(old)
}
