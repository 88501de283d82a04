package swarm

import (
	"bytes"
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"tercet.dev/tercet/test/harness"
)

// stop ends a node. Gently, it first gets time to drain.
func (w *world) stop(n *node, gently bool) {
	w.disturbed.Store(true)
	if gently && n.Alive() {
		w.check(n.Process().Signal(syscall.SIGTERM))
		n.Process().WaitExit(time.Second)
	}
	if n.frozen { // a process cannot end while it waits for its disk
		w.check(n.Process().Signal(syscall.SIGKILL))
		w.thaw(n)
	}
	w.net.Kill(n.Node)
}

// start starts a node and waits until it responds or has exited.
func (w *world) start(n *node) {
	w.net.Start(n.Node)
	poll(5*time.Second, func() error {
		if !n.Alive() {
			return nil
		}
		return n.Live()
	})
}

func (w *world) check(err error) {
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) kill(x args) {
	victims := w.victims(x)
	for _, n := range victims {
		w.stop(n, x.has("gently"))
	}
	// Nothing more could be learned from an installation without a running node.
	if x.has("restart") && !w.cell(x).out.Load() || len(w.cells) == 1 && len(w.cells[0].Up()) == 0 {
		for _, n := range victims {
			w.start(n)
		}
	}
}

func (w *world) pause(x args) {
	if n := w.victims(x)[0]; n.Alive() && !n.frozen && len(w.cell(x).Up()) > 1 {
		w.disturbed.Store(true)
		n.Pause()
		w.undo = append(w.undo, n.Resume)
	}
}

// canTellNodes reports whether the network can find the node that opened a connection.
func canTellNodes() bool {
	_, err := os.Stat("/proc/net/tcp")
	return err == nil
}

// partition cuts nodes off from all others, or only from their own cell or the other cells.
func (w *world) partition(x args) {
	if !canTellNodes() {
		return
	}
	w.disturbed.Store(true)
	victims := w.victims(x)
	inside := func(n *harness.Node) bool {
		return slices.ContainsFunc(victims, func(v *node) bool { return v.Node == n })
	}
	own := w.cell(x).Nodes
	w.net.Partition(func(a, b *harness.Node) bool {
		from := "others"
		if slices.Contains(own, b) {
			from = "own"
		}
		return inside(a) && !inside(b) && (!w.hasCells() || cmp.Or(x["from"], from) == from)
	})
}

// flap takes a node away until the others serve without it. Clients write, and read at every node, as it
// leaves and while it catches up. It then crashes, and so must read what it has stored meanwhile.
func (w *world) flap(x args) {
	w.heal(nil)
	c, n := w.cells[0], w.victims(x)[0]
	i := slices.Index(c.nodes, n)
	victim := args{"node": strconv.Itoa(i)}
	writeAt := func(via int) {
		w.eachApp(func(a *app) {
			a.via = via
			a.overwrite(args{"count": "5"})
		})
	}
	writeAt(i) // so that the next write need not read its key first
	comeBack := func() { w.net.Partition(nil) }
	switch w.disturbed.Store(true); x["by"] {
	case "kill":
		w.stop(n, false)
		comeBack = func() { w.start(n) }
	case "pause":
		n.Pause()
		comeBack = n.Resume
	default:
		w.partition(victim)
	}
	writeAt(i)
	w.expectService(&cell{Cluster: c.Cluster, nodes: slices.Delete(slices.Clone(c.nodes), i, i+1)}, "beside-an-absent-node", healTime)
	writeAt(i + 1)
	comeBack()
	w.awaitHealth(func() error {
		writeAt(i + 1)
		return w.revive(c)
	})
	w.stop(n, false)
	w.heal(nil)
}

// delay slows what a node sends or receives, or holds it until the next heal. It affects one peer or
// all, and one of their connections or all.
func (w *world) delay(x args) {
	if !canTellNodes() {
		return
	}
	w.disturbed.Store(true)
	victim, connection := w.victims(x)[0], harness.AllConnections
	peers := slices.DeleteFunc(slices.Clone(*w.front.Load()), func(n *node) bool { return n == victim })
	if x.has("peer") {
		peers = peers[x.int("peer")%len(peers):][:1]
	}
	if x.has("connection") {
		connection = x.int("connection")
	}
	for _, peer := range peers {
		from, to := victim.Node, peer.Node
		if x["direction"] == "in" {
			from, to = to, from
		}
		w.undo = append(w.undo, w.net.Delay(from, to, connection, cmp.Or(time.Duration(x.int("ms"))*time.Millisecond, forever)))
	}
}

var filePatterns = map[string]string{"pack": "engine/gen-*/pack-*", "table": "engine/gen-*/*.sst", "log": "wal/*.wal"}

// file returns the file that a step names, or "" if the node has none of that kind.
func (n *node) file(x args) string {
	files, _ := filepath.Glob(filepath.Join(n.Data, filePatterns[cmp.Or(x["file"], "pack")]))
	if len(files) == 0 {
		return ""
	}
	return files[x.int("at")%len(files)]
}

// hide restarts nodes with a file missing or unreadable until the next heal. No data is destroyed.
func (w *world) hide(x args) {
	w.heal(nil)
	for _, n := range w.victims(x) {
		w.stop(n, true)
		if file, aside := n.file(x), n.Data+".hidden"; file != "" {
			n.hidden, w.tampered = true, true
			w.check(os.Rename(file, aside))
			if x.has("unreadable") {
				w.check(os.Symlink(file, file)) // unlike a file mode, the loop also stops root
			}
			w.undo = append(w.undo, func() {
				w.stop(n, true)
				if _, err := os.Stat(file); err != nil {
					os.Rename(aside, file) // fails if the node has rebuilt its store
				}
				os.Remove(aside)
			})
		}
		w.start(n)
	}
}

// harm changes the files of some nodes of a healthy cluster.
func (w *world) harm(x args, change func(i int, n *node)) {
	w.heal(nil)
	w.catchUp(w.cell(x))
	victims := w.victims(x)
	for i, n := range victims {
		w.stop(n, true)
		n.harmed = true
		change(i, n)
	}
	for _, n := range victims {
		w.start(n)
	}
}

// damage flips a bit at a percentage of the used part of a file. A second node may lose another kind
// of file. If all nodes are hit, it is in their payloads, of which every copy may then be lost.
func (w *world) damage(x args) {
	all := len(w.victims(x)) == len(w.cell(x).nodes)
	w.harm(x, func(i int, n *node) {
		kind := x["file"]
		if all {
			kind = "pack"
		} else if i > 0 {
			kind = cmp.Or(x["second"], kind)
		}
		file := n.file(args{"file": kind, "at": x["at"]})
		if info, err := os.Stat(file); err == nil && all && info.Sys().(*syscall.Stat_t).Nlink > 1 {
			return // the pack is also a segment of the log
		}
		if data, _ := os.ReadFile(file); len(data) > 0 {
			at := len(bytes.TrimRight(data, "\x00")) * (x.int("at") % 100) / 100
			data[at] ^= 1
			w.tampered = true
			w.Logf("  byte %d of %s", at, file)
			w.check(os.WriteFile(file, data, 0o600))
		}
	})
	if all {
		w.eachApp(func(a *app) {
			a.mayLose("damaged")
			a.scheduled = nil
		})
	}
}

// exchange restarts two nodes with each other's peer address. One of them may then lose its volume.
func (w *world) exchange(x args) {
	w.heal(nil)
	c, a := w.cell(x), w.victims(x)[0]
	other := (slices.Index(c.nodes, a) + 1) % len(c.nodes)
	b := c.nodes[other]
	w.stop(a, true)
	w.stop(b, true)
	a.Peer, b.Peer = b.Peer, a.Peer
	w.start(a)
	w.start(b)
	if x.has("wipe") {
		w.wipe(args{"cell": x["cell"], "node": strconv.Itoa(other)})
	}
}

func (w *world) wipe(x args) { w.harm(x, func(_ int, n *node) { n.Wipe() }) }

// snapshot copies the data directories of a cell, as snapshots of its machines would.
func (w *world) snapshot(x args) {
	w.heal(nil)
	c := w.cell(x)
	w.catchUp(c)
	c.snapshot = w.mark()
	for _, n := range c.nodes {
		n.Pause()
		w.copy(n.Data, n.Log+".snapshot")
		n.Resume()
	}
	w.disturbed.Store(true)
}

func (w *world) copy(from, to string) {
	w.check(cmp.Or(os.RemoveAll(to), exec.Command("cp", "-a", from, to).Run()))
}

// rollBack returns a node to its snapshot, although it may have been replaced since. With outage, that
// happens in the middle of other accidents: all nodes stop, and the leader stays down. The others can
// then lack acknowledged messages.
func (w *world) rollBack(x args) {
	c := w.cell(x)
	revert := func(_ int, n *node) {
		w.tampered = true
		w.copy(n.Log+".snapshot", n.Data)
	}
	if c.snapshot == nil {
		return
	}
	if !x.has("outage") || w.hasCells() || w.filled || w.load != nil ||
		slices.ContainsFunc(c.nodes, func(n *node) bool { return n.harmed || n.hidden }) {
		w.harm(x, revert)
		return
	}
	leader := w.victims(args{"node": "leader"})[0]
	status, _ := leader.Status() // it may be down already
	leader.outvoted = &status.AppliedIndex
	cluster, _ := leader.Cluster()
	w.stop(leader, false)
	victim := choose(c.nodes, x.int("node"))
	for _, n := range c.nodes {
		if cluster.Leader != leader.ID && n != leader && n != victim { // no node leads, so this one may have been the last that did
			status, _ := n.Status()
			n.outvoted = &status.AppliedIndex
		}
		w.stop(n, false)
		n.harmed = true
	}
	revert(0, victim)
	w.net.Partition(nil)
	w.rewind(c, c.snapshot)
	for _, n := range c.nodes {
		if n != leader {
			w.start(n)
		}
	}
}
