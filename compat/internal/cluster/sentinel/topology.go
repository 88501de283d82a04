// Package sentinel presents a cluster as a Valkey Sentinel deployment: every node is a sentinel, and the leader is the master of every
// name.
package sentinel

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/raft"
)

// Node is a member with a Valkey port.
type Node struct {
	raft.NodeStatus
	// Host and Port are where the asking client can reach it.
	Host, Port string
	// SentinelPort is its port of the kind that the client has asked, or "" if it has none.
	SentinelPort string
	RunID        string
}

// Topology is one node's view of the cluster, with addresses for one client.
type Topology struct {
	Status raft.Status
	Nodes  []Node
	// Forwards is set if followers serve writes by forwarding them.
	Forwards bool
	// HideReplicas leaves the followers out, for clients that expect them to report the role slave.
	HideReplicas bool
	// NullIfUnknown replaces the error IDONTKNOW in the reply to GET-MASTER-ADDR-BY-NAME.
	NullIfUnknown bool
	// MixedCase is set for a command that is spelled as by Predis, phpredis and Perl's Redis.
	MixedCase bool
}

// errUnknown makes a client ask the next sentinel.
const errUnknown = "IDONTKNOW this node knows no leader: ask another"

// leader returns the leader if it is reachable and has a Valkey port, or nil.
func leader(st *raft.Status) *raft.NodeStatus {
	for i, n := range st.Nodes {
		if n.ID == st.Leader && n.Valkey != "" && !n.Unreachable {
			return &st.Nodes[i]
		}
	}
	return nil
}

// node returns a member, or nil.
func (t *Topology) node(id string) *Node {
	for i := range t.Nodes {
		if t.Nodes[i].ID == id {
			return &t.Nodes[i]
		}
	}
	return nil
}

// master returns the node that clients should use, or nil if they should ask another sentinel.
//
// During an election it returns this node itself, which holds commands until there is a leader, because several clients treat "no master"
// as a fatal error.
func (t *Topology) master() *Node {
	if n := leader(&t.Status); n != nil {
		return t.node(n.ID)
	}
	if !t.Forwards || t.Status.Health == raft.NoQuorum || t.Status.Draining {
		return nil
	}
	return t.node(t.Status.ID)
}

// unreachableNode returns a random member that this node is cut off from, or nil. If the cluster
// still works, such members have the quorum, and each of them forwards to the leader.
func (t *Topology) unreachableNode() *Node {
	for _, i := range rand.Perm(len(t.Nodes)) {
		if t.Nodes[i].Unreachable {
			return &t.Nodes[i]
		}
	}
	return nil
}

func (t *Topology) replicas(master *Node) []Node {
	return slices.DeleteFunc(slices.Clone(t.Nodes), func(n Node) bool { return t.HideReplicas || n.ID == master.ID })
}

func (t *Topology) otherSentinels() []Node {
	return slices.DeleteFunc(slices.Clone(t.Nodes), func(n Node) bool { return n.SentinelPort == "" || n.ID == t.Status.ID })
}

// WriteAddress writes the reply to GET-MASTER-ADDR-BY-NAME.
func (t *Topology) WriteAddress(w *resp.Buffer, _ string) {
	m := t.master()
	if m == nil && t.Forwards && t.MixedCase {
		m = t.unreachableNode()
	}
	switch {
	case m != nil:
		w.Array(2)
		w.String(m.Host)
		w.String(m.Port)
	case t.NullIfUnknown:
		w.NullArray()
	default:
		w.Error(errUnknown)
	}
}

// WriteMaster writes the reply to MASTER. Given a master that is down, node-redis would keep asking
// the same sentinel.
func (t *Topology) WriteMaster(w *resp.Buffer, name string) {
	if t.master() == nil {
		w.Error(errUnknown)
	} else {
		t.describeMaster(w, name)
	}
}

// WriteMasters writes the reply to MASTERS. Given an error, redis-py would ask no other sentinel.
func (t *Topology) WriteMasters(w *resp.Buffer, names []string) {
	w.Array(len(names))
	for _, name := range names {
		t.describeMaster(w, name)
	}
}

func (t *Topology) describeMaster(w *resp.Buffer, name string) {
	m, flags := t.master(), "master"
	if m == nil {
		m, flags = &Node{Port: "0"}, "s_down,o_down,master,disconnected"
	}
	writeFields(w, "name", name, "ip", m.Host, "port", m.Port, "runid", m.RunID, "flags", flags, "role-reported", "master",
		"config-epoch", strconv.FormatUint(t.Status.Term, 10), "num-slaves", strconv.Itoa(len(t.replicas(m))),
		"num-other-sentinels", strconv.Itoa(len(t.otherSentinels())), "quorum", strconv.Itoa(len(t.Nodes)/2+1))
}

// WriteInfo writes the lines of INFO's section Sentinel.
func (t *Topology) WriteInfo(w io.Writer, names []string) {
	m, status := t.master(), "ok"
	if m == nil {
		m, status = &Node{Port: "0"}, "odown"
	}
	fmt.Fprintf(w, "sentinel_masters:%d\r\nsentinel_tilt:0\r\n", len(names))
	for i, name := range names {
		fmt.Fprintf(w, "master%d:name=%s,status=%s,address=%s:%s,slaves=%d,sentinels=%d\r\n",
			i, name, status, m.Host, m.Port, len(t.replicas(m)), len(t.otherSentinels())+1)
	}
}

// WriteReplicas writes the reply to REPLICAS.
func (t *Topology) WriteReplicas(w *resp.Buffer, _ string) {
	m := t.master()
	if m == nil {
		w.Array(0)
		return
	}
	writeNodes(w, t.replicas(m), func(n *Node) {
		link := "ok"
		if !n.InSync {
			link = "err"
		}
		fields := []string{"name", net.JoinHostPort(n.Host, n.Port), "ip", n.Host, "port", n.Port, "runid", n.RunID}
		if t.Forwards && t.MixedCase {
			// Predis throws on a replica with the role master. It takes the fifth field for the flags, so
			// this hides the node from it, and not from clients that read fields by name.
			fields = append(fields, "read-only-link", "disconnected")
		}
		writeFields(w, append(fields, "flags", n.flags("slave"), "role-reported", "slave", "master-link-status", link,
			"master-host", m.Host, "master-port", m.Port, "slave-priority", "100",
			"slave-repl-offset", strconv.FormatUint(n.MatchIndex, 10))...)
	})
}

// WriteSentinels writes the reply to SENTINELS.
func (t *Topology) WriteSentinels(w *resp.Buffer, _ string) {
	writeNodes(w, t.otherSentinels(), func(n *Node) {
		writeFields(w, "name", n.RunID, "ip", n.Host, "port", n.SentinelPort, "runid", n.RunID, "flags", n.flags("sentinel"))
	})
}

// WriteQuorum writes the reply to CKQUORUM.
func (t *Topology) WriteQuorum(w *resp.Buffer, _ string) {
	usable := 0
	for _, n := range t.Nodes {
		if !n.Unreachable {
			usable++
		}
	}
	if count := strconv.Itoa(usable) + " usable Sentinels. "; t.Status.Health == raft.NoQuorum {
		w.Error("NOQUORUM " + count + t.Status.Hint)
	} else {
		w.Simple("OK " + count + "A majority of the nodes is reachable")
	}
}

func writeNodes(w *resp.Buffer, nodes []Node, write func(*Node)) {
	w.Array(len(nodes))
	for i := range nodes {
		write(&nodes[i])
	}
}

func (n *Node) flags(role string) string {
	if n.Unreachable {
		return "s_down," + role + ",disconnected"
	}
	return role
}

func writeFields(w *resp.Buffer, pairs ...string) {
	w.Map(len(pairs) / 2)
	for _, s := range pairs {
		w.String(s)
	}
}
