package compat

import (
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"tercet.dev/tercet/compat/internal/cluster/hashslot"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/raft"
)

// hexID derives a Valkey node ID, 40 hexadecimal digits, from a name.
func hexID(name string) string {
	sum := sha256.Sum256([]byte(name))
	return hex.EncodeToString(sum[:20])
}

// addressOf returns where the client can reach the Valkey port of node n; self is this node's name.
//
// A node that listens on all interfaces announces no usable host. It is then at the host of its
// peer address, unless that is a loopback address and the client is on another machine. Without TLS
// and host names, this node is at the address that the client connected to, which is known to work.
func (c *conn) addressOf(n *raft.NodeStatus, self string) (host, port string) {
	host, port, err := net.SplitHostPort(n.Valkey)
	if err != nil {
		return "", "0"
	}
	if !isWildcard(host) {
		return host, port
	}
	local, _, _ := net.SplitHostPort(c.nc.LocalAddr().String())
	if isLoopback(local) && net.ParseIP(c.connectorHost) != nil && c.s.opts.TLS == nil { // the connector is on this machine
		local = c.connectorHost
	}
	peer, _, _ := net.SplitHostPort(n.Peer)
	if secure, ok := c.nc.(*tls.Conn); ok {
		local = cmp.Or(secure.ConnectionState().ServerName, local) // the certificate is valid for it
		if local == "localhost" && peer == "127.0.0.1" {
			return local, port
		}
	} else if n.ID == self && net.ParseIP(peer) != nil {
		return local, port
	}
	if isWildcard(peer) || isLoopback(peer) && !isLoopback(local) {
		return local, port
	}
	return peer, port
}

func isWildcard(host string) bool { return host == "" || net.ParseIP(host).IsUnspecified() }

func isLoopback(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }

// redirect replies MOVED to a command with keys if another node is the leader, and reports whether it did. Without a leader the command
// runs as in standalone mode, where it waits for the election.
func (c *conn) redirect(spec *command.Spec, args [][]byte) bool {
	c.keyUses = spec.Keys(c.keyUses[:0], args)
	if len(c.keyUses) == 0 || spec.Is(command.PubSub) { // a replica serves the channels of its shard
		return false
	}
	if _, ok := c.s.backend.Leading(); ok {
		return false
	}
	if c.readOnly && spec.Is(command.ReadOnly) && c.multi == nil {
		return false
	}
	st := c.s.backend.Status()
	for _, n := range st.Nodes {
		if n.ID == st.Leader && n.ID != st.ID && n.Valkey != "" {
			host, port := c.addressOf(&n, st.ID)
			c.reject(spec, fmt.Sprintf("MOVED %d %s:%s", hashslot.Of(args[c.keyUses[0].Index]), host, port))
			return true
		}
	}
	return false
}

type shardNode struct {
	raft.NodeStatus
	host, port, id string
	leader, online bool
}

// shard lists the nodes that cluster-mode clients can use, the leader first.
func (c *conn) shard() []shardNode {
	st := c.s.backend.Status()
	var out []shardNode
	for _, n := range st.Nodes {
		if n.Valkey == "" {
			continue
		}
		host, port := c.addressOf(&n, st.ID)
		k := shardNode{NodeStatus: n, host: host, port: port, id: hexID(n.ID + "." + n.Incarnation), leader: n.ID == st.Leader,
			online: n.InSync || n.ID == st.ID}
		if k.leader {
			out = append([]shardNode{k}, out...)
		} else {
			out = append(out, k)
		}
	}
	return out
}

// clustered wraps a CLUSTER subcommand so that it fails outside cluster mode.
func clustered(f func(c *conn, a [][]byte)) func(c *conn, a [][]byte) {
	return func(c *conn, a [][]byte) {
		if !c.s.opts.Cluster {
			c.w.Error("ERR This instance has cluster support disabled")
			return
		}
		f(c, a)
	}
}

func cmdClusterSlots(c *conn, _ [][]byte) {
	nodes := c.shard()
	if len(nodes) == 0 || !nodes[0].leader {
		// Without a leader, no node owns the hash slots.
		c.w.Array(0)
		return
	}
	c.w.Array(1)
	c.w.Array(2 + len(nodes))
	c.w.Int(0)
	c.w.Int(hashslot.Count - 1)
	for _, n := range nodes {
		port, _ := strconv.ParseInt(n.port, 10, 64)
		c.w.Array(4)
		c.w.String(n.host)
		c.w.Int(port)
		c.w.String(n.id)
		c.w.Map(0)
	}
}

func cmdClusterShards(c *conn, _ [][]byte) {
	nodes := c.shard()
	if len(nodes) == 0 {
		c.w.Array(0)
		return
	}
	c.w.Array(1)
	c.w.Map(2)
	c.w.String("slots")
	c.w.Array(2)
	c.w.Int(0)
	c.w.Int(hashslot.Count - 1)
	c.w.String("nodes")
	c.w.Array(len(nodes))
	for _, n := range nodes {
		port, _ := strconv.ParseInt(n.port, 10, 64)
		portName, role, health := "port", "replica", "fail"
		if c.s.opts.TLS != nil {
			portName = "tls-port"
		}
		if n.leader {
			role = "master"
		}
		if n.online {
			health = "online"
		}
		render.Map(&c.w,
			"id", n.id,
			portName, port,
			"ip", n.host,
			"endpoint", n.host,
			"role", role,
			"replication-offset", n.MatchIndex,
			"health", health)
	}
}

func (c *conn) nodeLine(n *shardNode, leader string, term uint64) string {
	flags, of, slots := "slave", leader, ""
	if n.leader {
		flags, of, slots = "master", "-", fmt.Sprintf(" 0-%d", hashslot.Count-1)
	}
	if n.ID == c.s.backend.Status().ID {
		flags = "myself," + flags
	}
	link := "connected"
	if !n.online {
		flags, link = flags+",fail?", "disconnected"
	}
	return fmt.Sprintf("%s %s:%s@%s %s %s 0 0 %d %s%s", n.id, n.host, n.port, n.port, flags, of, term, link, slots)
}

func cmdClusterNodes(c *conn, _ [][]byte) {
	nodes := c.shard()
	leader := "-"
	if len(nodes) > 0 && nodes[0].leader {
		leader = nodes[0].id
	}
	term := c.s.backend.Status().Term
	var b strings.Builder
	for i := range nodes {
		b.WriteString(c.nodeLine(&nodes[i], leader, term) + "\n")
	}
	c.w.Verbatim(b.String())
}

func cmdClusterReplicas(c *conn, a [][]byte) {
	nodes := c.shard()
	switch i := slices.IndexFunc(nodes, func(n shardNode) bool { return n.id == string(a[2]) }); {
	case i < 0:
		c.w.Error("ERR Unknown node " + string(a[2]))
		return
	case i > 0:
		c.w.Error("ERR The specified node is not a master")
		return
	}
	term := c.s.backend.Status().Term
	c.w.Array(len(nodes) - 1)
	for i := range nodes[1:] {
		c.w.String(c.nodeLine(&nodes[i+1], nodes[0].id, term))
	}
}

func cmdClusterInfo(c *conn, _ [][]byte) {
	st := c.s.backend.Status()
	state := "ok"
	if st.Leader == "" {
		state = "fail"
	}
	c.w.Verbatim(fmt.Sprintf("cluster_state:%s\r\ncluster_slots_assigned:%d\r\ncluster_slots_ok:%d\r\ncluster_slots_pfail:0\r\ncluster_slots_fail:0\r\n"+
		"cluster_known_nodes:%d\r\ncluster_size:1\r\ncluster_current_epoch:%d\r\ncluster_my_epoch:%d\r\ncluster_stats_messages_sent:0\r\n"+
		"cluster_stats_messages_received:0\r\ntotal_cluster_links_buffer_limit_exceeded:0\r\n",
		state, hashslot.Count, hashslot.Count, len(st.Nodes), st.Term, st.Term))
}

func cmdClusterMyID(c *conn, _ [][]byte) {
	st := c.s.backend.Status()
	c.w.String(hexID(st.ID + "." + st.Incarnation))
}

func cmdClusterMyShardID(c *conn, _ [][]byte) { c.w.String(hexID(c.s.backend.Status().ClusterID)) }

func cmdClusterKeySlot(c *conn, a [][]byte) { c.w.Int(int64(hashslot.Of(a[2]))) }

func (c *conn) slotArgument(b []byte) (int, bool) {
	n, ok := resp.ParseInt(b)
	if !ok || n < 0 || n >= hashslot.Count {
		c.w.Error("ERR Invalid slot")
		return 0, false
	}
	return int(n), true
}

func cmdClusterCountKeys(c *conn, a [][]byte) {
	slot, ok := c.slotArgument(a[2])
	if !ok {
		return
	}
	_, n, err := c.slotKeys(slot, 0)
	if err != nil {
		c.w.Error(render.ErrorText(err))
		return
	}
	c.w.Int(n)
}

func cmdClusterGetKeys(c *conn, a [][]byte) {
	slot, ok := c.slotArgument(a[2])
	if !ok {
		return
	}
	limit, ok := resp.ParseInt(a[3])
	if !ok || limit < 0 {
		c.w.Error("ERR Invalid number of keys")
		return
	}
	keys, _, err := c.slotKeys(slot, limit)
	if err != nil {
		c.w.Error(render.ErrorText(err))
		return
	}
	render.Strings(&c.w, keys)
}

// cmdClusterRefused rejects the subcommands that would change membership, leadership or slot assignment.
func cmdClusterRefused(c *conn, a [][]byte) {
	c.s.refusals.Add("cluster|" + strings.ToLower(string(a[1])))
	c.w.Error("ERR CLUSTER " + strings.ToUpper(string(a[1])) + " is not supported: one shard has all slots, and its nodes are managed with the command tercet cluster")
}
