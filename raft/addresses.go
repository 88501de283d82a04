package raft

import (
	"cmp"
	"net"
	"slices"
	"strings"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/peer"
)

// Raft's configuration keeps the address at which a member joined, because the library cannot swap two
// addresses and has a data race when one changes. Each node instead remembers where it last reached a
// member, and looks elsewhere when that fails. The handshake proves who is at an address.

// addressOf returns a member's current peer address.
func (n *Node) addressOf(s hraft.Server) string {
	// Nodes that bootstrap compare the configured addresses with their --peers.
	if proto.NodeID(s.ID) == n.id && n.clusterID.Load() != nil {
		return n.cfg.PeerAddr
	}
	return cmp.Or(n.directory.ReachedAt(proto.NodeID(s.ID)), dialable(s.Address))
}

// uniqueAddress returns a joiner's address for the configuration, in which no two may be equal.
func uniqueAddress(members []hraft.Server, j joiner) hraft.ServerAddress {
	if slices.ContainsFunc(members, func(s hraft.Server) bool { return string(s.Address) == j.addr }) {
		return hraft.ServerAddress(j.addr + "#" + string(j.id))
	}
	return hraft.ServerAddress(j.addr)
}

// dialable undoes uniqueAddress.
func dialable(configured hraft.ServerAddress) string {
	addr, _, _ := strings.Cut(string(configured), "#")
	return addr
}

// syncPeers updates the mesh's peer table from a configuration. A joining node has no configuration yet, and keeps its table.
func (n *Node) syncPeers(c hraft.Configuration) {
	n.peersMu.Lock()
	defer n.peersMu.Unlock()
	peers := make(map[peer.ID]string)
	for _, s := range c.Servers {
		peers[peer.ID(s.ID)] = n.addressOf(s)
	}
	if len(peers) > 0 {
		n.mesh.SetPeers(peers)
	}
}

// reached records the address at which a node has accepted a connection.
func (n *Node) reached(id peer.ID, addr string) {
	n.peersMu.Lock()
	defer n.peersMu.Unlock()
	listed := slices.ContainsFunc(n.cfg.Peers, func(p Peer) bool { return p.Addr == addr })
	if status, _ := n.directory.Get(proto.NodeID(id)); !listed && bypassesDNS(addr, cmp.Or(status.Peer, n.mesh.Peers()[id])) {
		return // the name stays valid for longer
	}
	n.directory.SetReachedAt(proto.NodeID(id), addr)
	if peers := n.mesh.Peers(); peers[id] != "" && peers[id] != addr {
		n.log.Info("member has moved", "member", id, "address", addr)
		peers[id] = addr
		n.mesh.SetPeers(peers)
	}
}

// bypassesDNS reports whether addr has an IP address in place of the host name that a node advertises.
func bypassesDNS(addr, advertised string) bool {
	ip, port, _ := net.SplitHostPort(addr)
	name, advertisedPort, _ := net.SplitHostPort(advertised)
	return port == advertisedPort && net.ParseIP(ip) != nil && net.ParseIP(name) == nil
}

// connectedPeers returns the addresses of the members that this node is connected to.
func (n *Node) connectedPeers() map[proto.NodeID]string {
	connected := make(map[proto.NodeID]string)
	for id := range n.mesh.Peers() {
		if addr := n.mesh.At(id); addr != "" {
			connected[proto.NodeID(id)] = addr
		}
	}
	return connected
}

// alternativeAddr returns another address to dial for a node that may have moved.
func (n *Node) alternativeAddr(id peer.ID) string {
	current := n.mesh.Peers()[id]
	if addr := n.directory.ReportedElsewhere(proto.NodeID(id), current, n.now()); addr != "" {
		return addr
	}
	status, heard := n.directory.Get(proto.NodeID(id))
	if !heard.IsZero() {
		return status.Peer
	}
	listed := ""
	if i := slices.IndexFunc(n.cfg.Peers, func(p Peer) bool { return p.Name == id.Name() }); i >= 0 {
		listed = n.cfg.Peers[i].Addr
	}
	return chooseAddr(current, status.Peer, listed, n.now())
}

// chooseAddr picks another address to dial for a node that has sent no status message since this process started. configured is its address
// in the peer table. told is the address that it last reported before this process restarted, and listed the one in Config.Peers;
// both may be empty. listed is the newer one if all nodes moved at once, while told is usually the newer one if it differs from configured.
// If members swapped addresses, either can be right, so the result alternates between the two every second.
func chooseAddr(configured, told, listed string, now time.Time) string {
	if listed != "" && (told == "" || told == configured || now.Unix()%2 == 0) {
		return listed
	}
	return told
}
