package swarm

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/test/harness"
)

// healTime is how long an installation may take to heal once the accidents have ended.
const healTime = 90 * time.Second

// poll is harness.Poll at a pace that leaves the CPU to the nodes.
func poll(limit time.Duration, check func() error) error {
	var pause time.Duration
	return harness.Poll(limit, func() error {
		time.Sleep(pause)
		pause = min(pause+30*time.Millisecond, time.Second)
		return check()
	})
}

// errFinal marks trouble that waiting will not end.
var errFinal = errors.New("it names no remedy that works")

// awaitHealth ends the scenario with a violation unless check passes within healTime.
func (w *world) awaitHealth(check func() error) {
	var final error
	err := poll(healTime, func() error {
		err := check()
		if errors.Is(err, errFinal) {
			final, err = err, nil
		}
		return err
	})
	if err = cmp.Or(err, final); err != nil {
		w.report("unhealed", "", "%v", err)
		runtime.Goexit()
	}
}

// heal ends the accidents, starts the nodes, and follows the product's advice until doctor passes.
func (w *world) heal(args) {
	if !w.disturbed.Load() {
		return
	}
	w.Logf("healing")
	w.checks.add("unhealed", 1)
	w.net.Partition(nil)
	for _, undo := range slices.Backward(w.undo) {
		undo()
	}
	w.undo, w.filled = nil, false
	for _, c := range w.cells {
		c.out.Store(false)
		for _, n := range c.nodes {
			n.restarts = 0
			if !n.Alive() {
				w.restart(n)
			}
		}
	}
	for _, c := range w.cells {
		w.awaitHealth(func() error { return w.revive(c) })
		if slices.ContainsFunc(c.nodes, func(n *node) bool { return n.harmed }) {
			w.cli(c, "cluster scrub") // so that no damage is left to meet the next
		}
	}
	w.awaitHealth(func() error {
		for _, c := range w.cells {
			if err := w.revive(c); err != nil {
				return err
			}
		}
		return w.followDoctor()
	})
	w.checkIntact()
	w.checkDate()
	for _, c := range w.cells {
		for _, n := range c.nodes {
			n.harmed, n.hidden, n.outvoted = false, false, nil
		}
	}
	if w.load != nil {
		w.load.Finish()
		w.load = nil
	}
	w.disturbed.Store(false)
	w.clock.ended.Store(w.clock.begun.Load())
	w.eachApp(func(a *app) {
		a.healed()
		a.failedPush = nil
		a.spotCheck()
		a.renewLeases()
		a.republish()
		for _, k := range a.keys {
			k.inDoubt = false
		}
		a.rereadKeys()
	})
	w.Logf("healed")
}

func (w *world) restart(n *node) {
	w.net.Kill(n.Node) // closes the proxy of a node that exited by itself
	w.net.Start(n.Node)
	n.restarts++
}

// revive returns nil once all nodes are in sync. It restarts nodes as a supervisor would, and applies
// the remedy that a harmed node names when it exits.
func (w *world) revive(c *cell) error {
	intact := slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n.harmed })
	for _, n := range c.nodes {
		if n.Alive() {
			continue
		}
		code, _ := n.Process().WaitExit(time.Second)
		advice := strings.ReplaceAll(launch.Tail(n.Log, 3), n.Data, "DIR") // the path has the scenario's name
		w.Logf("  %s has exited with %d: %s", n.ID, code, advice)
		switch {
		case n.harmed && len(intact) == 1 && strings.Contains(advice, "cluster recover"):
			w.recoverFrom(c, intact[0])
		case n.restarts == 0, code != 4 && n.restarts < 3: // an accident may have ended it only now
			w.restart(n)
		case n.outvoted != nil && strings.Contains(advice, "#diverged-replicas"):
			w.rescue(c, n)
			fallthrough
		case n.harmed && len(c.nodes) > 1 && n.restarts < 3 && strings.Contains(advice, "replace"):
			if _, err := w.cli(c, "cluster replace "+n.ID); err != nil {
				return fmt.Errorf("%w\n%s", err, advice)
			}
			n.Wipe()
			n.outvoted = nil
			w.restart(n)
		default:
			return fmt.Errorf("%s has exited with %d, and %w: %s", n.ID, code, errFinal, advice)
		}
	}
	ready := "/readyz?insync"
	if w.isGateway() {
		ready = "/readyz"
	}
	for _, n := range c.nodes {
		if _, err := launch.Default.Get(w.Context(), n.URL()+ready); err != nil {
			return fmt.Errorf("%s: %w\n%s", n.ID, err, launch.Tail(n.Log, 3))
		}
	}
	return nil
}

// rescue runs a diverged node's directory as a separate cluster, which must have all that the node
// had applied. It may not push to the endpoints.
func (w *world) rescue(c *cell, n *node) {
	old := harness.New(w, harness.Options{Nodes: 1, Token: secret("admin"), Args: []string{"--virtual-clock"}}).Nodes[0]
	old.ID, old.Zone = n.ID, n.Zone
	w.check(os.MkdirAll(old.Data, 0o700))
	w.copy(n.Data, old.Data)
	w.must(c, "cluster recover --force --standalone --data "+old.Data)
	old.StartWith()
	defer old.Kill()
	old.WaitReady()
	if status, err := old.Status(); err != nil || status.AppliedIndex < *n.outvoted {
		w.report("unhealed", "", "the rescued %s has applied %d entries, want %d: %v", n.ID, status.AppliedIndex, *n.outvoted, err)
	}
}

// catchUp waits until each node of a cell has applied what any had applied at the start.
func (w *world) catchUp(c *cell) {
	var target uint64
	w.awaitHealth(func() error {
		var applied []uint64
		for _, n := range c.nodes {
			status, err := n.Status()
			if err != nil {
				return err
			}
			applied = append(applied, status.AppliedIndex)
		}
		target = cmp.Or(target, slices.Max(applied))
		if slices.Min(applied) < target {
			return fmt.Errorf("the nodes have applied %v, want %d", applied, target)
		}
		return nil
	})
}
