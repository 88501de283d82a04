package swarm

import (
	"bytes"
	"context"
	"fmt"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/test/harness"
	"tercet.dev/tercet/test/workload"
)

// shapes gives the number of clusters and of nodes in each. With regions, the last cluster is the
// neighbour, and "upgrade" starts with the latest release.
var shapes = map[string]struct{ clusters, nodes int }{
	"one": {1, 1}, "three": {1, 3}, "cells": {3, 3}, "small-cells": {3, 1}, "regions": {2, 1}, "upgrade": {1, 3},
	"regional-cells": {3, 1}, "gateway": {1, 2},
}

// A world is a running installation with its applications.
type world struct {
	*verdict
	shape     string
	pauses    string
	clock     clock
	net       *harness.Network
	cells     []*cell
	apps      map[string]*app
	endpoints *httptest.Server
	upstream  upstream
	// front are the nodes that a load balancer would know.
	front atomic.Pointer[[]*node]
	// load is the running workload, if any.
	load *workload.Load
	// mounts says that each node has a file system of its own, and filled that some have little room.
	mounts, filled bool
	// hangs says that the first node has a file system that can be frozen instead.
	hangs bool
	// blocksLogs says that the nodes log through pipes.
	blocksLogs bool
	// tampered is set once the scenario has damaged, hidden or rolled back a file. Snapshots and backups
	// can carry that to any node.
	tampered bool
	// rerouted is set once a drain or the balancer may have moved any topic.
	rerouted bool
	// steered is set once an operator has drained a cell or changed the balancer.
	steered bool
	// backup is the state of the applications at the last backup.
	backup mark
	// backups is the directory of that backup.
	backups string
	// disturbed is set from an accident until the next heal, which runs undo.
	disturbed atomic.Bool
	// regrown is set once a cluster has been restored or recovered.
	regrown atomic.Bool
	undo    []func()
	// limited is set if the nodes run under memoryLimit.
	limited bool
}

// A cell is one cluster, in any shape.
type cell struct {
	*harness.Cluster
	nodes []*node
	// logPipes are by node ID.
	logPipes map[string]*harness.LogPipe
	// snapshot is the state of the applications when the nodes' directories were last copied.
	snapshot mark
	// out is set while all its nodes stay down until the next heal.
	out atomic.Bool
}

type node struct {
	*harness.Node
	client *harness.Client
	// harmed is set if an accident has destroyed some of its data since the last heal, and hidden if
	// one has only put a file out of reach.
	harmed, hidden bool
	// outvoted is set, to its last applied index, if a rolled-back node may have helped to elect a
	// leader without it since the last heal. No other node may diverge.
	outvoted *uint64
	// restarts counts how often the current heal has restarted it.
	restarts int
	// ext4 is the mount point of its file system if that can be frozen.
	ext4   string
	frozen bool
}

func newWorld(r *verdict, s scenario) *world {
	w := &world{verdict: r, shape: s.shape, pauses: s.pauses, apps: map[string]*app{}}
	w.mounts = slices.ContainsFunc(s.steps, func(x step) bool { return x.action == "fill" || x.args["by"] == "fill" }) && canMount()
	w.hangs = s.uses("hang", "") && findAction("hang").fits(s.shape) && canMount()
	w.limited = s.uses("oversize", "") && !w.mounts && canLimitMemory() // a tmpfs would count as memory
	w.blocksLogs = s.uses("block-log", "") && findAction("block-log").fits(s.shape) && runtime.GOOS == "linux"
	w.clock.origin = time.Now()
	var topics []string
	for _, step := range s.steps {
		topics = append(topics, step.args["topic"])
	}
	if s.uses("rotate-leader", "") {
		topics = append(topics, busyTopics...)
	}
	for _, topic := range topics {
		if topic != "" && w.apps[topic] == nil {
			w.apps[topic] = &app{w: w, model: newModel(topic, &w.clock, r), routes: map[string]bool{}}
			w.apps[topic].upgrading = w.shape == "upgrade"
		}
	}
	w.endpoints = httptest.NewServer(w)
	r.Cleanup(w.endpoints.Close)
	w.net = harness.NewNetwork(r)
	for i := range shapes[s.shape].clusters {
		w.cells = append(w.cells, w.newCell(i))
		for _, n := range w.cells[i].Nodes {
			w.net.Start(n)
		}
	}
	w.balance()
	w.backups = filepath.Join(w.cells[0].Dir, "backups")
	for i, c := range w.cells {
		w.awaitHealth(func() error { return w.revive(c) })
		if w.hasCells() && i > 0 && c.nodes[0] != w.neighbour() {
			w.must(w.cells[0], "cell add "+c.nodes[0].URL())
		}
	}
	if s.uses("token", "") && w.neighbour() == nil {
		w.requireTokens()
	}
	// So that there is always a past to return to.
	if s.uses("restore", "old") {
		w.backUp(nil)
	}
	for _, step := range s.steps {
		if step.action == "roll-back" && w.cell(step.args).snapshot == nil {
			w.snapshot(step.args)
		}
	}
	return w
}

// newCell makes cluster i without starting it.
func (w *world) newCell(i int) *cell {
	opts := harness.Options{Nodes: shapes[w.shape].nodes, Token: secret("admin"), SlowDisks: true, Args: []string{
		"--virtual-clock", "--wal-segment-size", "8MiB", "--memory", "256MiB", "--push-allow", "127.0.0.0/8", "--drain-grace", "10ms",
	}}
	switch {
	case w.isGateway():
		opts.Gateway, opts.Args, opts.NodeArgs = true, nil, func(string) []string { return w.upstream.flags }
	case w.shape == "upgrade":
		opts.Binary = harness.BinaryOfRelease(w, "0.11.0") // the last with a feature level to raise
	case w.hasRegions() && i < shapes[w.shape].clusters-1:
		opts.Args = append(opts.Args, "--region", "iad1")
	case w.hasRegions():
		opts.Args = append(opts.Args, "--region", "cle1")
		for _, home := range w.cells[:i] {
			opts.Args = append(opts.Args, "--neighbour", "iad1="+home.nodes[0].URL())
		}
	}
	opts.ShortLog = w.hangs // see provokeSnapshot
	if w.limited {
		opts.Wrap = w.limitMemory
	}
	pipes := map[string]*harness.LogPipe{}
	if outer := opts.Wrap; w.blocksLogs {
		opts.Wrap = func(id string) (prefix []string) {
			if outer != nil {
				prefix = outer(id)
			}
			return append(prefix, pipes[id].Wrap()...)
		}
	}
	c := &cell{logPipes: pipes, Cluster: w.net.NewCluster(fmt.Sprint("c", i), opts)}
	for _, n := range c.Nodes {
		if w.blocksLogs {
			pipes[n.ID] = harness.NewLogPipe(n)
		}
		if w.pauses != "" {
			n.Pauses = w.pauses + "/" + n.ID
		}
		client := n.NewClient()
		client.Timeout = requestTimeout
		w.Cleanup(client.Close)
		c.nodes = append(c.nodes, &node{Node: n, client: client})
		if w.hangs && n == c.Nodes[0] {
			w.mountExt4(c.nodes[0])
		} else if w.mounts {
			w.mount(n)
		}
	}
	if w.isGateway() {
		w.startUpstream(c)
	}
	w.Cleanup(func() {
		for _, n := range c.nodes {
			lines := strings.Split(launch.Tail(n.Log, 2000), "\n")
			lines = slices.DeleteFunc(lines, func(line string) bool { return strings.Contains(line, " audit: ") })
			w.Logf("log of %s:\n%s", n.ID, strings.Join(lines, "\n"))
		}
	})
	return c
}

// balance puts the cells' nodes, and any others, behind the load balancer.
func (w *world) balance(others ...*node) {
	var front []*node
	for _, c := range w.cells {
		if c.nodes[0] != w.neighbour() {
			front = append(front, c.nodes...)
		}
	}
	w.front.Store(new(append(front, others...)))
}

func (w *world) hasCells() bool { return strings.HasSuffix(w.shape, "cells") }

func (w *world) hasRegions() bool { return strings.HasPrefix(w.shape, "region") }

func (w *world) neighbour() *node {
	if !w.hasRegions() {
		return nil
	}
	return w.cells[len(w.cells)-1].nodes[0]
}

// choose returns node i, or the next one that runs. If none does, it prefers a dead node to a
// paused one, which would make the client wait.
func choose(nodes []*node, i int) *node {
	for next := range nodes {
		if n := nodes[(i+next)%len(nodes)]; n.Alive() {
			return n
		}
	}
	return nodes[max(0, slices.IndexFunc(nodes, func(n *node) bool { return n.Process() == nil || !n.Process().Alive() }))]
}

func (w *world) reachable(i int) *node { return choose(*w.front.Load(), i) }

func (w *world) cell(x args) *cell { return w.cells[x.int("cell")%len(w.cells)] }

// victims returns the nodes that a step names.
func (w *world) victims(x args) []*node {
	c := w.cell(x)
	switch x["node"] {
	case "all":
		return c.nodes
	case "majority":
		return c.nodes[len(c.nodes)/2:]
	case "leader":
		for _, n := range c.nodes {
			if !n.Alive() {
				continue
			}
			if status, _ := n.Cluster(); status.Leader == n.ID {
				return []*node{n}
			}
		}
	}
	return []*node{c.nodes[x.int("node")%len(c.nodes)]}
}

// cli runs a command against the running nodes of a cell.
func (w *world) cli(c *cell, line string) (string, error) {
	urls := []string{choose(c.nodes, 0).client.Base}
	for _, n := range c.Up() {
		urls = append(urls, n.URL())
	}
	ctx, cancel := context.WithTimeout(w.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, harness.Binary(w), strings.Fields(line)...)
	cmd.Env = append(harness.Environment(), "TERCET_SERVER="+strings.Join(slices.Compact(urls), ","), "TERCET_TOKEN="+secret("admin"))
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("tercet %s: %w: %s", line, err, out)
	}
	w.Logf("  tercet %s: %v %.400s", line, cmd.ProcessState, bytes.TrimSpace(out))
	return string(out), err
}

// must repeats a command until it succeeds, as an operator would during an election.
func (w *world) must(c *cell, line string) {
	w.awaitHealth(func() error { _, err := w.cli(c, line); return err })
}
