package daemon

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"

	"tercet.dev/tercet/internal/app/region"
	"tercet.dev/tercet/internal/app/rehearsal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server"
)

// A rehearsal's node stays alone: another member or cell would have its subscriptions without its mark.

func (o *Config) checkRehearsal() error {
	if len(o.RehearsalURLs) == 0 {
		return nil
	}
	marked, err := rehearsal.IsMarked(o.Data)
	if err == nil && !marked {
		return errors.New("the data directory is not a rehearsal's; create one with `tercet backup restore --rehearsal`")
	}
	_, invalid := rehearsal.ParseTargets(o.RehearsalURLs)
	return cmp.Or(err, invalid)
}

// openRehearsal sets n.rehearsal if the data directory is marked, and then drops the settings that name other nodes and regions.
func (n *Node) openRehearsal(cfg *raft.Config) error {
	marked, err := rehearsal.IsMarked(cfg.Dir)
	if err != nil {
		return SetupError{fmt.Errorf("--data: %w", err)}
	}
	if !marked {
		return nil
	}
	targets, err := rehearsal.ParseTargets(n.cfg.RehearsalURLs)
	n.rehearsal = targets.Cover
	n.cfg.Failover, cfg.Peers, cfg.Join = region.Config{}, nil, nil
	n.log.Warn("this is a rehearsal: the node ignores --neighbour, --peers and --join, and pushes only under --rehearsal-url",
		"urls", strings.Join(n.cfg.RehearsalURLs, ","))
	return err
}

// guardPeers makes a rehearsal refuse the connections of other nodes.
func (n *Node) guardPeers(listeners []net.Listener) []net.Listener {
	if n.rehearsal == nil {
		return listeners
	}
	return n.refusePeers(listeners, "no node can join a rehearsal")
}

func (n *Node) refusePeers(listeners []net.Listener, reason string) (guarded []net.Listener) {
	warn := sync.OnceFunc(func() { n.log.Warn("refusing connections to the peer port: " + reason) })
	for _, l := range listeners {
		guarded = append(guarded, refusingListener{l, warn})
	}
	return guarded
}

type refusingListener struct {
	net.Listener
	refused func()
}

// Accept closes each connection, and returns only when the listener fails.
func (l refusingListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		l.refused()
		_ = conn.Close()
	}
}

// guardCells makes a rehearsal refuse to add a cell or to become one.
func (n *Node) guardCells(cells server.Extension) server.Extension {
	for i, route := range cells.Routes {
		if n.rehearsal != nil && route.Method != http.MethodGet {
			cells.Routes[i].Handle = func(*server.Call) (int, any, error) {
				return 0, nil, errs.New(errs.Precondition, "this node is a rehearsal, which cannot have cells")
			}
		}
	}
	return cells
}
