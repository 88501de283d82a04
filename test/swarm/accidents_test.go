package swarm

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	"tercet.dev/tercet/internal/volume"
	"tercet.dev/tercet/test/harness"
)

// stop ends a node. Gently, it first gets time to drain.
func (w *world) stop(n *node, gently bool) {
	w.disturbed.Store(true)
	if gently && n.Alive() {
		w.check(n.Process().Signal(syscall.SIGTERM))
		n.Process().WaitExit(time.Second)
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
	if n := w.victims(x)[0]; n.Alive() && len(w.cell(x).Up()) > 1 {
		w.disturbed.Store(true)
		n.Pause()
		w.undo = append(w.undo, n.Resume)
	}
}

// partition cuts nodes off from all others, or only from their own cell or the other cells.
func (w *world) partition(x args) {
	if _, err := os.Stat("/proc/net/tcp"); err != nil {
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
			n.hidden = true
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
	revert := func(_ int, n *node) { w.copy(n.Log+".snapshot", n.Data) }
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
	w.stop(leader, false)
	victim := choose(c.nodes, x.int("node"))
	for _, n := range c.nodes {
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

// volumeSize is the mount option of a disk that is not full. A tmpfs takes only the memory in use.
const volumeSize = "size=4g"

func mountVolume(dir string) error {
	return volume.Mount(context.Background(), dir, "-t", "tmpfs", "-o", volumeSize, "tercet-test")
}

var canMount = sync.OnceValue(func() bool {
	dir, err := os.MkdirTemp("", "tercet-fs-")
	defer os.Remove(dir)
	return err == nil && runtime.GOOS == "linux" && mountVolume(dir) == nil && volume.Unmount(dir) == nil
})

func (w *world) mount(n *harness.Node) {
	dir := n.Data
	w.check(cmp.Or(os.MkdirAll(dir, 0o700), mountVolume(dir)))
	w.Cleanup(func() {
		if err := volume.Unmount(dir); err != nil {
			w.Error(err)
		}
	})
	n.Data = filepath.Join(dir, "data")
}

// fill leaves nodes some MiB of free space until the next heal. It needs root.
func (w *world) fill(x args) {
	if !w.mounts {
		return
	}
	w.disturbed.Store(true)
	w.rerouted, w.filled = true, true
	for _, n := range w.victims(x) {
		dir := filepath.Dir(n.Data)
		resize := func(size string) error { return volume.Mount(w.Context(), dir, "-o", "remount,"+size) }
		w.check(poll(healTime, func() error { // refused if the node has written more meanwhile
			var fs syscall.Statfs_t
			w.check(syscall.Statfs(dir, &fs))
			return resize(fmt.Sprint("size=", int(fs.Blocks-fs.Bfree+1)*int(fs.Bsize)+x.int("free")<<20))
		}))
		w.undo = append(w.undo, func() { w.check(resize(volumeSize)) })
	}
}
