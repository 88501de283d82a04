// Package node runs a Tercet node inside a Go program, most often a test:
//
//	n, err := node.Start(t.Context(), node.Config{})
//	if err != nil { t.Fatal(err) }
//	defer n.Close() // until then, n.URL() serves the queue
//
// It is the node of `tercet server`, with the same log, HTTP API, push delivery and Valkey port. As under `tercet dev`, it
// listens on loopback only, needs no token, may push to loopback URLs and allows FLUSHALL. It installs no signal handlers and
// changes no process-wide settings, so one process can run many.
package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/internal/buildinfo"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/daemon"
	"tercet.dev/tercet/server/logging"
)

// Config configures a node. The zero value is a cluster of one node with a temporary directory and free ports.
type Config struct {
	// Dir is the data directory. The default is a temporary directory that Close removes.
	Dir string
	// HTTPAddr and ValkeyAddr are the loopback addresses to listen on. The default for each is a free port of 127.0.0.1.
	HTTPAddr, ValkeyAddr string
	// ID is the name of the node and of its zone. The default is "n1".
	ID string
	// Peers makes the node a member of a larger cluster. It maps the ID of every member, this one included, to a loopback
	// address for Raft traffic. Start all members concurrently: Start waits for the others.
	Peers map[string]string
	// VirtualClock lets POST /v1/clock/advance move the cluster's time, so that tests of delays and retention need not wait.
	VirtualClock bool
	// NoRepair makes damaged data stop the node, like --repair=false. By default it is repaired from the other members.
	NoRepair bool
	// Log receives the node's log. The default discards it. If Log blocks, lines are buffered and then dropped.
	Log io.Writer
}

// Node is a running node.
type Node struct {
	url, valkeyAddr string
	close           func() error
}

// These sizes are small, because one process may run several nodes next to its own work.
const (
	memoryBudget = 256 << 20
	segmentSize  = 8 << 20
)

// readyPoll is how often Start checks whether the node is ready.
const readyPoll = 5 * time.Millisecond

// Start starts a node and returns when it accepts messages. ctx bounds the start only; the node runs until Close.
func Start(ctx context.Context, cfg Config) (*Node, error) {
	settings, err := cfg.settings()
	if err != nil {
		return nil, fmt.Errorf("tercet: %w", err)
	}
	temporary := ""
	if cfg.Dir == "" {
		if temporary, err = os.MkdirTemp("", "tercet-"); err != nil {
			return nil, fmt.Errorf("tercet: %w", err)
		}
		settings.Data = temporary
	}
	var log *logging.Queue
	if cfg.Log != nil {
		log = logging.NewQueue(cfg.Log)
		settings.Logger, settings.LogMetrics = hclog.New(&hclog.LoggerOptions{Name: "tercet", Output: log}), log
		log.ReportTo(settings.Logger)
	}
	running, err := start(ctx, settings)
	if err != nil {
		log.Close()
		return nil, errors.Join(fmt.Errorf("tercet: start node %s: %w", settings.NodeID, err), os.RemoveAll(temporary))
	}
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	stopped := make(chan error, 1)
	go func() { stopped <- running.Run(serving, func() {}) }()
	return &Node{
		url: "http://" + running.HTTPAddr, valkeyAddr: running.ValkeyAddr,
		close: sync.OnceValue(func() error {
			defer log.Close()
			stop()
			return errors.Join(<-stopped, os.RemoveAll(temporary))
		}),
	}, nil
}

func (cfg *Config) settings() (daemon.Config, error) {
	const anyPort = "127.0.0.1:0"
	s := daemon.Defaults()
	s.NodeID, s.Data, s.VirtualClock = cmp.Or(cfg.ID, "n1"), cfg.Dir, cfg.VirtualClock
	s.HTTP, s.Valkey.Addr, s.Peer = cmp.Or(cfg.HTTPAddr, anyPort), cmp.Or(cfg.ValkeyAddr, anyPort), cmp.Or(cfg.Peers[s.NodeID], anyPort)
	s.Valkey.FlushAllowed, s.PushAllow = true, []string{"127.0.0.0/8", "::1/128"}
	s.Memory, s.WALSegmentSize, s.DrainGrace = memoryBudget, segmentSize, 0
	s.Version, s.Repair = buildinfo.Version(), !cfg.NoRepair
	for id, addr := range cfg.Peers {
		s.Peers = append(s.Peers, id+"="+addr)
	}
	if len(cfg.Peers) > 0 && cfg.Peers[s.NodeID] == "" {
		return s, fmt.Errorf("Config.Peers has no address for this node, %s", s.NodeID)
	}
	for _, addr := range []string{s.HTTP, s.Valkey.Addr, s.Peer} {
		if public, err := server.CheckBind(addr, true, false); err != nil {
			return s, err
		} else if public {
			return s, fmt.Errorf("address %q: an embedded node listens on loopback only", addr)
		}
	}
	return s, nil
}

// start starts a node and waits until it is ready.
func start(ctx context.Context, settings daemon.Config) (*daemon.Node, error) {
	n, err := daemon.Start(ctx, settings)
	if err != nil {
		return nil, err
	}
	for notReady := n.Ready(); notReady != nil; notReady = n.Ready() {
		poll, cancel := context.WithTimeout(ctx, readyPoll)
		err := n.Wait(poll)
		cancel()
		if err == nil && ctx.Err() != nil {
			err = fmt.Errorf("%w: %w", ctx.Err(), notReady)
		}
		if err != nil {
			n.Close()
			return nil, err
		}
	}
	return n, nil
}

// URL returns the base URL of the HTTP API, such as "http://127.0.0.1:40123".
func (n *Node) URL() string { return n.url }

// ValkeyAddr returns the HOST:PORT for Valkey and Redis clients.
func (n *Node) ValkeyAddr() string { return n.valkeyAddr }

// Close transfers leadership, finishes the requests in progress and stops the node. If the node has failed, Close returns the cause.
// Further calls return the same result.
func (n *Node) Close() error { return n.close() }
