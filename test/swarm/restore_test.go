package swarm

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// A mark says how far each application had got when a copy of the data was made.
type mark map[*app]progress

type progress struct{ messages, jobs int }

func (w *world) mark() mark {
	m := mark{}
	for _, a := range w.apps {
		m[a] = progress{len(a.messages), len(a.jobs)}
	}
	return m
}

// rewind records that a cell may have lost all that happened since a mark.
func (w *world) rewind(c *cell, to mark) {
	id := slices.Index(w.cells, c)
	w.eachApp(func(a *app) {
		if id > 0 && !w.rerouted && !a.routes["all"] && !a.routes[fmt.Sprint(id)] {
			return
		}
		a.forgetPushRates()
		a.rewindMessages(to[a].messages)
		if id > 0 {
			return
		}
		a.rewindSettings()
		for _, k := range a.keys {
			k.doubt()
		}
		// The first cell takes the tokens back from cell 1, which is never removed.
		a.tokens = slices.DeleteFunc(a.tokens, func(t *token) bool {
			return !w.hasCells() || strings.Contains(t.pending, "1")
		})
		a.scheduled, a.streamed, a.failing = nil, nil, false
		for _, e := range a.endpoints {
			e.live = false
		}
		for i := to[a].jobs; i < len(a.jobs); i++ {
			a.jobs[i].outcome = harness.Unknown
		}
	})
}

// backedUp returns the cluster of a backup. A home region would lose what is relocated afterwards.
func (w *world) backedUp(x args) *cell {
	if w.neighbour() != nil {
		return w.cells[1]
	}
	return w.cell(x)
}

func (w *world) backUp(args) {
	w.heal(nil)
	w.backup = w.mark()
	w.check(os.RemoveAll(w.backups))
	w.must(w.backedUp(nil), "backup create --allow-plaintext --rate 0 "+w.backups)
}

// restore replaces a cluster with one that is built from a new backup, or from the last one. The
// nodes of a replaced cell may then boot again.
func (w *world) restore(x args) {
	w.heal(nil)
	w.eachApp((*app).forgetPushRates)
	stale := x.has("old") && w.backup != nil && w.neighbour() == nil
	if !stale {
		w.backUp(nil)
	}
	old := w.backedUp(x)
	for _, n := range old.nodes {
		w.stop(n, false)
	}
	if stale {
		w.rewind(old, w.backup)
	}
	id := slices.Index(w.cells, old)
	c := w.newCell(id)
	command := fmt.Sprint("backup restore --live ", w.backups, " --data ", c.nodes[0].Data, " --node-id ", c.nodes[0].ID)
	if w.hasCells() {
		command += fmt.Sprint(" --cell ", id)
	}
	w.must(old, command)
	w.cells[id] = c
	w.regrow(c, c.nodes[0])
	w.balance()
	w.heal(nil)
	if w.hasCells() && id > 0 {
		w.backup = nil // its first cell does not know the new addresses
	}
	w.bootAgain(old, x)
}

// regrow starts the only node of a restored or recovered cluster, and adds the others.
func (w *world) regrow(c *cell, first *node) {
	w.regrown.Store(true)
	w.start(first)
	others := slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n == first })
	for _, n := range others {
		w.must(c, "cluster add "+n.ID)
	}
	for _, n := range others {
		n.Wipe()
		w.start(n)
	}
	if w.hasCells() {
		w.must(w.cells[0], "cell add --wait 60s "+first.URL())
	}
}

// recoverCluster destroys all nodes of a cluster but one.
func (w *world) recoverCluster(x args) {
	w.heal(nil)
	w.catchUp(w.cell(x))
	w.recoverFrom(w.cell(x), w.victims(x)[0])
	w.heal(nil)
}

func (w *world) recoverFrom(c *cell, survivor *node) {
	w.eachApp((*app).forgetPushRates)
	for _, n := range c.nodes {
		w.stop(n, false)
	}
	c.snapshot = nil
	w.must(c, "cluster recover --force --data "+survivor.Data)
	w.regrow(c, survivor)
}

// removeCell removes the third cell: by force and with its messages, or else if that is safe.
func (w *world) removeCell(x args) {
	if len(w.cells) < 3 {
		return
	}
	w.heal(nil)
	c := w.cells[2]
	if x["by"] != "force" {
		w.drain(args{"cell": "2"})
		if w.call(w.reachable(0).client, "POST /v1/cells/2/remove", nil).Outcome == harness.No {
			return
		}
	}
	for _, n := range c.nodes {
		w.stop(n, false)
	}
	w.awaitHealth(func() error {
		var list wire.Cells
		if answer := w.call(w.reachable(0).client, "GET /v1/cells", nil); !decode(answer, &list) || len(list.Cells) == 3 {
			w.rewind(c, nil)
			_, err := w.cli(w.cells[0], "cell remove 2 --force")
			return err
		}
		return nil
	})
	w.cells, w.backup = w.cells[:2], nil
	w.balance()
	w.bootAgain(c, x)
}

// bootAgain starts a former cell until the next heal. Clients use the nodes that get ready.
func (w *world) bootAgain(c *cell, x args) {
	if !x.has("returns") || !w.hasCells() {
		return
	}
	w.disturbed.Store(true)
	for _, n := range c.nodes {
		w.start(n)
		w.undo = append(w.undo, func() { w.stop(n, false); w.balance() })
	}
	if poll(stallTime, c.nodes[0].Ready) == nil {
		w.balance(c.nodes...)
	}
}
