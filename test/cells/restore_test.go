//go:build integration

package cells

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"tercet.dev/tercet/server/wire"
)

// awaitRevoked is awaitRejection at every cell.
func (in *installation) awaitRevoked(token string) {
	in.t.Helper()
	for cell := range in.cells {
		in.at(cell).awaitRejection(token)
	}
}

func TestRestoredRootAdoptsTheSharedTables(t *testing.T) {
	in := start(t, 1, 1)
	old := in.authenticate()
	endpoint := httptest.NewServer(http.NotFoundHandler())
	defer endpoint.Close()
	subscribe := func(group string) string {
		body := `{"topic":"pushed","consumerGroup":"` + group + `","url":"` + endpoint.URL + `"}`
		return "/v1/subscriptions/" + parse[wire.Subscription](in.at(0).ok("POST /v1/subscriptions", body)).ID
	}
	deleted := subscribe("deleted")
	restore := in.backUp(0)
	in.at(0).ok("DELETE "+deleted, "")
	created := subscribe("created")
	for range 2 { // the second time, the copies are from a root that the backup does not know
		in.at(0).ok("DELETE /v1/tokens/old", "")
		token := parse[wire.CreatedToken](in.at(0).ok("POST /v1/tokens", `{"name":"old","scopes":["publish"]}`))
		in.at(1).awaitToken("Bearer " + token.Secret)
		restore()
		in.awaitRevoked(old)
		old = "Bearer " + token.Secret
		in.at(0).publish("t", "x", "Authorization", old)
		in.at(0).ok("GET "+created, "")
		equal(t, "the deleted subscription", in.at(0).do("GET "+deleted, "").status, http.StatusNotFound)
	}
}

func (n node) awaitToken(token string) {
	n.in.t.Helper()
	n.in.until("the token", func() error {
		return differs(n.do("POST /api/v3/topic/t", "x", "Authorization", token).status/100, 2)
	})
}

// revoke revokes the token of authenticate, and waits until a cell has stored that.
func (in *installation) revoke(token string, cell int) {
	in.t.Helper()
	in.at(0).ok("DELETE /v1/tokens/old", "")
	in.until("the revocation", func() error {
		return differs(in.at(cell).do("GET /v1/node", "", "Authorization", token).status, http.StatusUnauthorized)
	})
}

func TestRestoredRootWaitsForTheCellWithTheRevocation(t *testing.T) {
	in := start(t, 1, 1, 1)
	old, backup := in.authenticate(), in.save()
	in.Kill(in.at(1).Node)
	in.revoke(old, 2)
	in.Kill(in.at(2).Node)
	root := in.restore(0, backup)
	in.Start(in.at(1).Node)
	frozen := func() {
		root.refuses("cell_unavailable", "POST /v1/tokens", `{"name":"new","scopes":["admin"]}`, "Authorization", old)
		root.refuses("cell_unavailable", "DELETE /v1/tokens/admin", "", "Authorization", old)
		root.refuses("cell_unavailable", "PUT /v1/acl/users/new", "{}", "Authorization", old)
	}
	frozen()
	root.cli("", "cell add "+root.URL())
	frozen()
	join := root.ok("POST /v1/cells/tokens", "", "Authorization", old).body

	in.Kill(root.Node)
	root.cli("", "cluster recover --force --data "+root.Data)
	in.Start(root.Node)
	root.cli("", "cell add --wait 60s "+root.URL())
	in.Start(in.at(2).Node)
	in.awaitAll()
	in.awaitRevoked(old)

	stranger := in.newCluster(3, 1)
	in.Start(stranger.Nodes[0])
	stranger.WaitInSync(stranger.Zones()...)
	contains(t, node{stranger.Nodes[0], in}.do("POST /v1/cells/join", join).body, "only restored cells")
}

func TestLatestOfSeveralBackupsDecides(t *testing.T) {
	t.Parallel()
	for later := range 2 {
		t.Run(fmt.Sprint("cell ", later), func(t *testing.T) {
			in := start(t, 1, 1)
			old, first := in.authenticate(), in.save()
			in.revoke(old, 1)
			backups := []string{first, first}
			backups[later] = in.save()
			root, other := in.restore(0, backups[0]), in.restore(1, backups[1])
			root.cli("", "cell add "+root.URL())
			root.cli("", "cell add "+other.URL())
			in.awaitAll()
			in.awaitRevoked(old)
		})
	}
}

func TestRecoveredRootKeepsARevocationThatNoCellHas(t *testing.T) {
	in := start(t, 1, 1)
	old, root := in.missRevocation(), in.at(0)
	in.Kill(root.Node)
	root.cli("", "cluster recover --force --data "+root.Data)
	in.Start(root.Node)
	in.Start(in.at(1).Node)
	root.cli("", "cell add --wait 60s "+root.URL())
	in.awaitAll()
	in.awaitRevoked(old)
}

func TestRestoredRootLearnsTheMembers(t *testing.T) {
	in := start(t, 1, 1, 1, 1)
	backup := in.save()
	in.backUp(2)()
	in.Kill(in.at(3).Node)
	in.at(0).ok("POST /v1/cells/3/remove?force=true", "")
	in.cells[3] = in.newCluster(4, 1)
	in.Start(in.at(3).Node)
	in.at(0).cli("", "cell add --wait 60s "+in.at(3).URL())
	in.awaitAll()
	in.at(0).ok("PUT /v1/topics/t", "{}")
	in.at(0).move("t", 4)
	in.at(0).publish("t", "x")

	root := in.restore(0, backup)
	root.cli("", "cell add "+root.URL())
	in.awaitAll()
	equal(t, "cells", len(parse[wire.Cells](root.ok("GET /v1/cells", "")).Cells), 4)
	equal(t, "messages", root.consume("t", "g"), "x")
}

func TestRestoredCellDropsTheTopicsOfFreedRoutes(t *testing.T) {
	t.Parallel()
	for _, order := range [][]int{{0}, {1}, {0, 1}, {1, 0}} {
		t.Run(fmt.Sprint(order), func(t *testing.T) {
			in := start(t, 1, 1)
			root, topics := in.at(0), []string{"deleted", "pinned", "moved"}
			for _, topic := range topics {
				root.publish(topic, "old")
				root.move(topic, 1)
				root.publish(topic, "old")
			}
			root.ok("PUT /v1/topics/refused/groups/g", `{"settings":{"ordered":true}}`)
			root.publish("refused", "kept", wire.HeaderKey, "k")
			backup := in.save()
			root.refuses("precondition", "POST /v1/topics/refused/move", `{"cell":1}`)
			for _, topic := range topics {
				root.ok("DELETE /v1/topics/"+topic, "")
			}
			in.awaitRoutes(0)
			root.ok("PUT /v1/topics/pinned", "{}")
			root.ok("POST /v1/topics/pinned/pin", "")
			root.ok("PUT /v1/topics/moved", "{}")
			root.publish("moved", "0")
			root.move("moved", 1)
			root.publish("moved", "1")

			for _, cell := range order {
				n := in.restore(cell, backup)
				in.at(0).cli("", "cell add "+n.URL())
				in.at(0).cli("", "cell add "+in.at(1).URL()) // the backup may lack its addresses
				in.awaitAll()
			}
			root = in.at(0)
			for _, topic := range topics {
				root.publish(topic, "new")
				root.move(topic, 1)
				want := "new"
				if topic == "moved" && len(order) == 1 {
					want = fmt.Sprint(1-order[0], " new")
				}
				if got := root.consume(topic, "g"); got != want {
					t.Errorf("topic %s has %q, want %q", topic, got, want)
				}
			}
			equal(t, "a topic whose move was refused", root.consume("refused", "g"), "kept")
		})
	}
}

func TestRefusedMoveDeletesNothingInALaterBackup(t *testing.T) {
	in := start(t, 1, 1)
	root := in.at(0)
	root.ok("PUT /v1/topics/t", "{}")
	earlier := in.save()
	root.move("t", 1)
	root.publish("t", "kept")
	later := in.save()

	root, other := in.restore(0, earlier), in.restore(1, earlier)
	root.cli("", "cell add "+root.URL())
	root.cli("", "cell add "+other.URL())
	in.awaitAll()
	root.ok("PUT /v1/topics/t/groups/ordered", `{"settings":{"ordered":true}}`)
	root.publish("t", "keyed", wire.HeaderKey, "k")
	for range 3 { // takes the versions beyond those in the later backup
		root.refuses("precondition", "POST /v1/topics/t/move", `{"cell":1}`)
	}
	in.awaitRoutes(0)

	other = in.restore(1, later)
	root.cli("", "cell add "+other.URL())
	in.awaitAll()
	equal(t, "messages", root.consume("t", "g"), "kept keyed")
}
