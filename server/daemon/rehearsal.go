package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/rehearsal"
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

// ForRehearsal returns the settings that cannot lead a node or its clients to production. It lists what it keeps, so
// that a new setting is dropped until somebody has considered it.
func (o *Config) ForRehearsal() Config {
	v := &o.Valkey
	kept := Config{
		NodeID: o.NodeID, Zone: o.Zone, Data: o.Data, Region: o.Region,
		HTTP: o.HTTP, Peer: "127.0.0.1:0", PublicHosts: o.PublicHosts, Security: o.Security, Insecure: o.Insecure,
		PushAllow: o.PushAllow, RehearsalURLs: o.RehearsalURLs, VirtualClock: o.VirtualClock, Contact: o.Contact,
		Durability: o.Durability, ZoneTimeout: o.ZoneTimeout, DrainGrace: o.DrainGrace, FullGrace: o.FullGrace,
		DiskReserve: o.DiskReserve, WALSegmentSize: o.WALSegmentSize, Memory: o.Memory, Repair: o.Repair,
		Valkey: ValkeyConfig{
			Addr: v.Addr, MoreAddrs: v.MoreAddrs, Mode: v.Mode, Sentinel: v.Sentinel, MasterNames: v.MasterNames,
			ACL: v.ACL, CertUsers: v.CertUsers, Password: v.Password, Passwordless: v.Passwordless,
			PrivateNetworks: v.PrivateNetworks, FlushAllowed: v.FlushAllowed, FlushDatabases: v.FlushDatabases,
			KeyEvents: v.KeyEvents, AnonymousSentinel: v.AnonymousSentinel,
		},
		ConsoleKill: o.ConsoleKill, Container: o.Container, Flags: o.Flags,
		Version: o.Version, Logger: o.Logger, LogMetrics: o.LogMetrics, Hangups: o.Hangups,
	}
	if ipOf(o.Peer).IsLoopback() { // any other host would be announced to clients
		kept.Peer = o.Peer
	}
	return kept
}

// openRehearsal sets n.rehearsal if the data directory is marked, and then keeps only the allowed settings.
func (n *Node) openRehearsal() error {
	marked, err := rehearsal.IsMarked(n.cfg.Data)
	if err != nil {
		return SetupError{fmt.Errorf("--data: %w", err)}
	}
	if !marked {
		return nil
	}
	targets, err := rehearsal.ParseTargets(n.cfg.RehearsalURLs)
	n.rehearsal, n.cfg = targets.Cover, n.cfg.ForRehearsal()
	n.log.Warn("this is a rehearsal: the node stays alone, and pushes only under --rehearsal-url",
		"urls", strings.Join(n.cfg.RehearsalURLs, ","))
	return err
}

// adaptRehearsal makes one zone a complete cluster, and adds the local token if requests need a token. Production's
// admin token is often in its configuration, and so not in the backup.
func (n *Node) adaptRehearsal(ctx context.Context) error {
	if n.rehearsal == nil {
		return nil
	}
	var stored []auth.Token
	err := untilLeader(ctx, func() (err error) {
		if stored, _, err = auth.Stored(documents.Linearizable(ctx, n.Raft)); err == nil && n.Raft.Status().IntendedZones > 1 {
			err = n.Raft.SetIntendedZones(ctx, 1)
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("preparing the rehearsal: %w", err)
	}
	secret, err := rehearsal.Token(n.cfg.Data)
	if err != nil {
		return SetupError{err}
	}
	if tokens := n.security.Tokens; len(stored)+len(tokens.Configured()) == 0 && !tokens.Issuers() {
		return nil
	}
	n.log.Info("the rehearsal also accepts a local token", "file", rehearsal.TokenFile(n.cfg.Data))
	return n.security.addToken(localToken("local-rehearsal", secret))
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
