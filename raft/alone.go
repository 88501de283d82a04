package raft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/peer"
)

// A node with an empty directory and neither Peers nor Join bootstraps alone. It may also be the
// first node of a restored or grown cluster that has lost its volume. It has nobody to ask, but that
// cluster's members keep dialling its former incarnation. So it listens for them before it
// bootstraps, and for as long as it is the only member.

// A member redials within 625 ms. Beyond loopback, its previous attempt may first time out after 1 s.
const (
	listenOnLoopback = 750 * time.Millisecond
	listenOnNetwork  = 2 * time.Second
)

// misdialled implements peer.Options.Misdialled.
func (n *Node) misdialled(h peer.Hello) {
	if h.ID == "" || h.Target.Name() == n.cfg.Name && h.Cluster != "" && h.Cluster != n.mesh.Cluster() {
		select {
		case n.misdials <- h:
		default:
		}
	}
}

// bootstrapAlone bootstraps a single-node cluster, unless an existing cluster dials this node.
func (n *Node) bootstrapAlone(ctx context.Context) error {
	listen := listenOnNetwork
	if n.cfg.VirtualClock {
		listen = 0
	} else if a, ok := n.mesh.Addr().(*net.TCPAddr); ok && a.IP.IsLoopback() {
		listen = listenOnLoopback
	}
	ident := n.dir.Identity
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case h := <-n.misdials:
		refusal := &StartError{Kind: ErrWiped, Remedy: "mount its volume; if that is lost, " + datadir.ReplaceRemedy(n.cfg.Name)}
		if h.ID == "" {
			refusal.Message = fmt.Sprintf("%s is empty, but its peer port is dialled with TLS, as an existing cluster would", n.cfg.Dir)
			return refusal
		}
		refusal.Message = fmt.Sprintf("%s is empty, but %s", n.cfg.Dir, describeMisdial(h))
		ident.Joins = true // later starts must not depend on being dialled in time
		return errors.Join(refusal, n.dir.SetIdentity(ident))
	case <-time.After(listen):
	}
	ident.Alone = true
	if err := n.dir.SetIdentity(ident); err != nil {
		return err
	}
	self := hraft.Server{ID: hraft.ServerID(n.id), Address: hraft.ServerAddress(n.cfg.PeerAddr)}
	return n.replica.Bootstrap(hraft.Configuration{Servers: []hraft.Server{self}})
}

// ignoredPeersRemedy is for a node whose data directory holds a cluster of one, although its configuration lists others.
const ignoredPeersRemedy = "to keep its data, add each other node with: tercet cluster add NODE (docs/operating.md#add-or-remove-a-node); " +
	"otherwise move the directory aside, and restart this node and those that wait for it"

// ignoredPeers returns the addresses of the other nodes in the configuration, if this node is the only member.
func (n *Node) ignoredPeers() (addresses []string) {
	members := n.replica.Configuration().Servers
	if len(members) != 1 || members[0].ID != hraft.ServerID(n.id) {
		return nil
	}
	for _, p := range n.cfg.Peers {
		if p.Name != n.cfg.Name {
			addresses = append(addresses, p.Addr)
		}
	}
	return append(addresses, n.cfg.Join...)
}

func (n *Node) warnOfIgnoredPeers() {
	if len(n.ignoredPeers()) > 0 {
		n.log.Warn("--peers and --join are ignored: the data directory holds a cluster of one, so publishes are confirmed with one copy",
			"data", n.cfg.Dir, "remedy", ignoredPeersRemedy)
	}
}

// noteRival records whether an ignored peer belongs to another cluster. Clients would take the two for one, and each
// consumer would miss the other's messages.
func (n *Node) noteRival(ctx context.Context) {
	addresses := n.ignoredPeers()
	rivals := make([]*errs.Error, len(addresses))
	var asking sync.WaitGroup
	for i, address := range addresses {
		asking.Go(func() {
			a, err := n.ask(ctx, address, introduction{Want: "membership"})
			if err == nil && a.Cluster != "" && a.Cluster != n.mesh.Cluster() {
				rivals[i] = errs.New(errs.ZonesUnavailable, "%s is a cluster of one, but its peer %s at %s belongs to another cluster",
					n.cfg.Name, datadir.NameOf(a.ID), address).WithHint(ignoredPeersRemedy)
				n.logEvery("rival", "a peer belongs to another cluster: publishes are refused", "peer", address, "remedy", ignoredPeersRemedy)
			}
		})
	}
	asking.Wait()
	n.replica.Rival.Store(cmp.Or(rivals...))
}

// watchRivals runs on a node that once bootstrapped alone. A restored node has not, so it serves beside its origin.
func (n *Node) watchRivals() {
	for n.tasks.Sleep(context.Background(), exchangeEvery) == nil {
		n.noteRival(context.Background())
	}
}

func describeMisdial(h peer.Hello) string {
	return fmt.Sprintf("%s dials this node as the member %s of cluster %s", h.ID.Name(), h.Target, h.Cluster)
}

// watchMisdials stops a node that has bootstrapped alone if its former cluster dials it later.
func (n *Node) watchMisdials() {
	for {
		select {
		case <-n.tasks.Done():
			return
		case h := <-n.misdials:
			if h.ID != "" && len(n.replica.Configuration().Servers) == 1 {
				n.stopDiverged(fmt.Errorf("it bootstrapped a second cluster in an empty directory: %s", describeMisdial(h)))
			}
		}
	}
}
