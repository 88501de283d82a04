package daemon

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/wal/disk"
	"tercet.dev/tercet/wal/smallfile"
)

// addressTimeout bounds the look-ups or the connection with which a starting node checks an address.
const addressTimeout = 2 * time.Second

// overriddenEntry returns the node's entry in Peers if Peer takes precedence over it, or else "". A replacement often
// has the list of the node that it replaces.
func (o *Config) overriddenEntry() string {
	peers, _ := parsePeers(o.Peers)
	i := slices.IndexFunc(peers, func(p raft.Peer) bool { return p.Name == o.NodeID })
	if i < 0 || len(o.Join) == 0 || o.entryConfirmed {
		return ""
	}
	own, entry := advertised(o.Peer), peers[i].Addr
	if ip := ipOf(own); own == entry || ip.IsUnspecified() || ip.IsLoopback() && !ipOf(entry).IsLoopback() {
		return ""
	}
	return entry
}

// ipOf returns the host of an address, or nil if that is a name other than localhost.
func ipOf(addr string) net.IP {
	host, _, _ := net.SplitHostPort(advertised(addr))
	if host == "localhost" {
		return net.IPv6loopback
	}
	return net.ParseIP(host)
}

// overriddenEntryFile, in the data directory, has the entry that the node did not advertise when it joined.
const overriddenEntryFile = "overridden-entry"

// confirmEntry keeps an overridden entry that leads to this node, through a name, a proxy or NAT. Only a new node
// probes it, so that neither an upgrade nor a failure of DNS changes a member's address.
func (n *Node) confirmEntry(ctx context.Context) error {
	entry, path := n.cfg.overriddenEntry(), filepath.Join(n.cfg.Data, overriddenEntryFile)
	if entry == "" || n.cfg.Data == "" {
		return nil
	}
	if raft.Belongs(n.cfg.Data) {
		recorded, _ := os.ReadFile(path) // most nodes have none
		n.cfg.entryConfirmed = string(recorded) != entry
		return nil
	}
	n.cfg.entryConfirmed = isOwnName(ctx, entry, n.cfg.Peer) || leadsTo(ctx, entry, n.cfg.Peer)
	if n.cfg.entryConfirmed {
		return os.RemoveAll(path)
	}
	n.log.Warn("this node's entry in --peers does not lead to it, so it advertises --peer", "entry", entry,
		"peer", n.cfg.Peer, "remedy", "correct the entry; if it is right, give --peer the host 0.0.0.0")
	if err := disk.OS().MkdirAll(n.cfg.Data); err != nil {
		return err
	}
	return smallfile.Write(disk.OS(), path, []byte(entry))
}

// isOwnName reports whether addr has the port of local, and a name that this machine maps to loopback, as Debian does
// with its own.
func isOwnName(ctx context.Context, addr, local string) bool {
	ctx, cancel := context.WithTimeout(ctx, addressTimeout)
	defer cancel()
	host, port, _ := net.SplitHostPort(addr)
	ips, _ := net.DefaultResolver.LookupIP(ctx, "ip", host)
	return ipOf(addr) == nil && strings.HasSuffix(local, ":"+port) && slices.ContainsFunc(ips, net.IP.IsLoopback)
}

// leadsTo reports whether a connection to addr arrives at a listener on the unused address local.
func leadsTo(ctx context.Context, addr, local string) bool {
	ctx, cancel := context.WithTimeout(ctx, addressTimeout)
	defer cancel()
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", advertised(local))
	if err != nil {
		return false
	}
	nonce := rand.Text()
	var accepting sync.WaitGroup
	defer accepting.Wait()
	defer l.Close()
	accepting.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			_, _ = io.WriteString(conn, nonce) // a member that connects meanwhile tries again
			conn.Close()
		}
	})
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return false
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(addressTimeout))
	reply, _ := io.ReadAll(io.LimitReader(conn, int64(len(nonce))))
	return string(reply) == nonce
}

// loopbackName returns an error if the host name in addr has made l listen on loopback. Debian maps a machine's own
// name to 127.0.1.1.
func loopbackName(flag, addr string, l net.Listener) error {
	bound := ipOf(l.Addr().String())
	if ipOf(addr) != nil || !bound.IsLoopback() {
		return nil
	}
	return fmt.Errorf("%s %s: on this machine the name resolves to %s, which other machines cannot reach; "+
		"correct /etc/hosts, or listen on the machine's IP address or on 0.0.0.0", flag, addr, bound)
}

// checkPeerListener refuses to start a new node that the other nodes cannot reach because of loopbackName.
func checkPeerListener(ctx context.Context, addr string, cfg *raft.Config) error {
	problem := loopbackName("--peer", addr, cfg.PeerListeners[0])
	if problem == nil || cfg.PeerAddr != addr || raft.Belongs(cfg.Dir) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, addressTimeout)
	defer cancel()
	members := slices.Clone(cfg.Join)
	for _, p := range cfg.Peers {
		members = append(members, p.Addr)
	}
	for _, member := range members {
		host, _, _ := net.SplitHostPort(member)
		ips, _ := net.DefaultResolver.LookupIP(ctx, "ip", host)
		if len(ips) > 0 && !slices.ContainsFunc(ips, net.IP.IsLoopback) {
			return SetupError{problem}
		}
	}
	return nil
}
