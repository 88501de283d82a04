// Package sentinel presents a cluster as a Valkey Sentinel deployment: every node is a sentinel, and the leader is the master of every
// name.
package sentinel

import (
	"net"
	"strconv"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/raft"
)

// Node is a member with a Valkey port.
type Node struct {
	raft.NodeStatus
	// Host and Port are where the asking client can reach it.
	Host, Port string
	RunID      string
}

// Topology is one node's view of the cluster, with addresses for one client.
type Topology struct {
	Status raft.Status
	Nodes  []Node
	// Forwards is set if followers serve writes by forwarding them.
	Forwards bool
}

// leader returns the name of the leader if it is reachable and has a Valkey port, or "".
func leader(st *raft.Status) string {
	for _, n := range st.Nodes {
		if n.ID == st.Leader && n.Valkey != "" && !n.Unreachable {
			return n.ID
		}
	}
	return ""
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
	if n := t.node(leader(&t.Status)); n != nil {
		return n
	}
	if !t.Forwards || t.Status.Health == raft.NoQuorum || t.Status.Draining {
		return nil
	}
	return t.node(t.Status.ID)
}

// WriteAddress writes the reply to GET-MASTER-ADDR-BY-NAME.
func (t *Topology) WriteAddress(w *resp.Buffer, _ string) {
	m := t.master()
	if m == nil {
		w.NullArray()
		return
	}
	w.Array(2)
	w.String(m.Host)
	w.String(m.Port)
}

// WriteMaster writes the reply to MASTER.
func (t *Topology) WriteMaster(w *resp.Buffer, name string) {
	m, flags := t.master(), "master"
	if m == nil {
		m, flags = &Node{Port: "0"}, "s_down,o_down,master,disconnected"
	}
	others := strconv.Itoa(max(len(t.Nodes)-1, 0))
	writeFields(w, "name", name, "ip", m.Host, "port", m.Port, "runid", m.RunID, "flags", flags, "role-reported", "master",
		"config-epoch", strconv.FormatUint(t.Status.Term, 10), "num-slaves", others, "num-other-sentinels", others, "quorum", strconv.Itoa(len(t.Nodes)/2+1))
}

// WriteReplicas writes the reply to REPLICAS.
func (t *Topology) WriteReplicas(w *resp.Buffer, _ string) {
	m := t.master()
	if m == nil {
		w.Array(0)
		return
	}
	t.writeOthers(w, m.ID, func(n *Node) {
		link := "ok"
		if !n.InSync {
			link = "err"
		}
		writeFields(w, "name", net.JoinHostPort(n.Host, n.Port), "ip", n.Host, "port", n.Port, "runid", n.RunID, "flags", n.flags("slave"), "role-reported", "slave",
			"master-link-status", link, "master-host", m.Host, "master-port", m.Port, "slave-priority", "100", "slave-repl-offset", strconv.FormatUint(n.MatchIndex, 10))
	})
}

// WriteSentinels writes the reply to SENTINELS.
func (t *Topology) WriteSentinels(w *resp.Buffer, _ string) {
	t.writeOthers(w, t.Status.ID, func(n *Node) {
		writeFields(w, "name", n.RunID, "ip", n.Host, "port", n.Port, "runid", n.RunID, "flags", n.flags("sentinel"))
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

func (t *Topology) writeOthers(w *resp.Buffer, except string, write func(*Node)) {
	count := len(t.Nodes)
	if t.node(except) != nil {
		count--
	}
	w.Array(count)
	for i := range t.Nodes {
		if t.Nodes[i].ID != except {
			write(&t.Nodes[i])
		}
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
