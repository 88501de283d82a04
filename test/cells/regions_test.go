//go:build integration

package cells

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// neighbour starts region cle1, which prefers the last cell.
func (in *installation) neighbour(binary string, args ...string) node {
	for _, c := range in.cells {
		for _, n := range c.Nodes {
			args = append(args, "--neighbour=iad1="+n.URL())
		}
	}
	return node{harness.Start(in.t, harness.Options{Nodes: 1, Binary: binary, Args: append(args, "--region=cle1")}).Nodes[0], in}
}

func (n node) awaitNeighbour(what string, ok func(wire.Neighbour) bool) {
	n.in.t.Helper()
	n.in.until(what, func() error {
		r := n.do("GET /v1/regions", "")
		if all := parse[wire.Regions](r).Neighbours; len(all) == 0 || all[0].Residency == "" || !ok(all[0]) {
			return errors.New(r.body)
		}
		return nil
	})
}

func (n node) createToken(name, scope string) string {
	return parse[wire.CreatedToken](n.ok("POST /v1/tokens?allowOpenValkey=true", `{"name":"`+name+`","scopes":["`+scope+`"]}`)).Secret
}

// regionTokenFlag creates a token for the neighbour.
func (n node) regionTokenFlag() string {
	file := filepath.Join(n.in.t.TempDir(), "token")
	equal(n.in.t, "writing the token", os.WriteFile(file, []byte(n.createToken("cle1", "region")), 0o600), nil)
	return "--neighbour-token-file=iad1=" + file
}

func (n node) sendHome(token, topic string) (status int) {
	return n.do("POST /regions/iad1/api/v3/topic/"+topic, "x", "Authorization", "Bearer "+token).status
}

func TestNeighbourOfACellThatIsCutOff(t *testing.T) {
	t.Parallel()
	old := harness.BinaryOfRelease(t, "0.9.0")
	for name, binaries := range map[string][2]string{"current": {}, "old home": {old, ""}, "old neighbour": {"", old}} {
		t.Run(name, func(t *testing.T) {
			in := startWith(t, binaries[0], 1, 1)
			root := in.at(0)
			root.ok("PUT /v1/topics/moved", "{}")
			root.move("moved", 1)
			in.token = root.createToken("root", "admin")
			kept, revoked := root.createToken("kept", "publish"), root.createToken("revoked", "publish")
			away := in.neighbour(binaries[1], root.regionTokenFlag())
			send := away.sendHome
			in.until("the policy", func() error { return differs(send(revoked, "moved"), http.StatusCreated) })

			in.cut(1, 0)
			in.at(1).awaitUp(1)
			root.awaitUp(1)
			equal(t, "a topic of the first cell", send(kept, "t"), http.StatusCreated)
			equal(t, "a topic of the cell that is cut off", send(kept, "moved"), http.StatusCreated)
			root.ok("PUT /v1/topics/private/residency", `{"residency":"strict"}`)
			root.ok("DELETE /v1/tokens/revoked", "")
			added := root.createToken("added", "publish")
			in.until("the new token", func() error { return differs(send(added, "other"), http.StatusCreated) })
			equal(t, "the new token in the cell that lacks it", send(added, "moved"), http.StatusAccepted)

			in.Kill(root.Node)
			away.Kill()
			away.Start()
			away.WaitReady()
			away.awaitNeighbour("a relocation", func(n wire.Neighbour) bool { return n.RelocationError != "" || n.Parked > 0 })
			away.refuses("region_unavailable", "POST /v1/regions/iad1/refresh", "")
			equal(t, "a strict topic", send(kept, "private"), http.StatusTooManyRequests)
			equal(t, "the revoked token", send(revoked, "t"), http.StatusUnauthorized)
			equal(t, "the new token", send(added, "t"), http.StatusAccepted)

			in.Partition(nil)
			in.Start(root.Node)
			away.awaitNeighbour("an empty outbox", func(n wire.Neighbour) bool {
				return n.Deferred == 0 && n.Parked == 0
			})
		})
	}
}

func TestNeighbourCatchesUpWithoutTheFirstCell(t *testing.T) {
	t.Parallel()
	old := harness.BinaryOfRelease(t, "0.9.0")
	for name, binaries := range map[string][2]string{"current": {}, "old home": {old, ""}, "half upgraded": {old, ""}, "old neighbour": {"", old}} {
		t.Run(name, func(t *testing.T) {
			in := startWith(t, binaries[0], 1, 1)
			if name == "half upgraded" {
				in.at(1).Binary = harness.Binary(t)
				in.restart(1)
			}
			root := in.at(0)
			in.token = root.createToken("root", "admin")
			revoked, flag := root.createToken("revoked", "publish"), root.regionTokenFlag()
			away := in.neighbour(binaries[1], flag)
			in.until("the policy", func() error { return differs(away.sendHome(revoked, "t"), http.StatusCreated) })
			away.Kill()
			root.ok("PUT /v1/topics/private/residency", `{"residency":"strict"}`)
			root.ok("DELETE /v1/tokens/revoked", "")
			added := root.createToken("added", "publish")
			in.Kill(root.Node)

			away.Start()
			for _, n := range []node{away, in.neighbour(binaries[1], flag)} {
				n.WaitReady()
				in.until("the new token", func() error { return differs(n.sendHome(added, "t"), http.StatusAccepted) })
				equal(t, "a strict topic", n.sendHome(added, "private"), http.StatusTooManyRequests)
				equal(t, "the revoked token", n.sendHome(revoked, "t"), http.StatusUnauthorized)
			}
		})
	}
}

func TestNeighbourAvoidsARetiredCellThatIsCutOff(t *testing.T) {
	t.Parallel()
	for cell, name := range []string{"replaced", "removed"} {
		t.Run(name, func(t *testing.T) {
			in := start(t, 1, 1)
			retired := in.at(cell)
			in.at(0).ok("PUT /v1/topics/t/groups/g", "{}")
			away := in.neighbour("")
			if name == "replaced" {
				in.backUp(0)()
			} else {
				in.at(0).move("t", 1)
				in.Kill(retired.Node)
				in.until("the removal", func() error { return differs(in.at(0).do("POST /v1/cells/1/remove?force=true", "").status/100, 2) })
			}
			in.Partition(func(a, _ *harness.Node) bool { return a == retired.Node })
			in.Start(retired.Node)
			retired.WaitReady()
			away.Kill()
			away.Start()
			in.at(0).ok("PUT /v1/topics/private/residency", `{"residency":"strict"}`)
			in.until("a refresh", func() error {
				return differs(away.do("POST /v1/regions/iad1/refresh", "").status, http.StatusNoContent)
			})
			away.ok("POST /regions/iad1/api/v3/topic/t", "a")
			equal(t, "messages", in.at(0).consume("t", "g"), "a")

			in.Kill(in.at(1 - cell).Node)
			away.awaitNeighbour("the outage", func(n wire.Neighbour) bool { return n.State == wire.NeighbourDown })
			away.refuses("region_unavailable", "POST /regions/iad1/api/v3/topic/private", "x")
		})
	}
}

func TestHandedOverMessageNeedsOnlyItsCell(t *testing.T) {
	in := start(t, 1, 3)
	root, second, away := in.at(0), in.at(1), in.neighbour("")
	root.ok("PUT /v1/topics/t/groups/g", "{}")
	root.move("t", 1)
	root.ok("POST /v1/topics/t/purge", "")
	second.Stop()
	second.StartWith("--neighbour=cle1=" + away.URL())
	second.WaitReady()
	in.cells[1].WaitInSync(in.cells[1].Zones()...)
	second.awaitUp(2)
	away.awaitNeighbour("the policy", func(wire.Neighbour) bool { return true })

	others := in.cells[1].Nodes[1:]
	in.Kill(root.Node)
	in.Kill(others[0])
	in.Kill(others[1])
	away.awaitNeighbour("the outage", func(n wire.Neighbour) bool { return n.State == wire.NeighbourDown })
	in.until("a hand-over", func() error { return differs(second.do("POST /api/v3/topic/t", "a").status, http.StatusAccepted) })
	in.Start(others[0])
	away.awaitNeighbour("an empty outbox", func(n wire.Neighbour) bool { return n.Deferred == 0 })
	equal(t, "messages", second.consume("t", "g"), "a")
}
