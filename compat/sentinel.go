package compat

import (
	"slices"

	"tercet.dev/tercet/compat/internal/cluster/sentinel"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/raft"
)

// defaultMasterName is the name in Valkey's and most clients' examples.
const defaultMasterName = "mymaster"

func newSentinel(s *Server) *sentinel.Sentinel {
	names := s.opts.MasterNames
	if len(names) == 0 {
		names = []string{defaultMasterName}
	}
	return &sentinel.Sentinel{
		Configured: names, Status: s.backend.Status, Peers: &s.peers,
		Publish: func(e *sentinel.Event, names []string, self string) {
			for _, sub := range slices.Concat(s.bus.Subscriptions(e.Channel), s.sentinelBus.Subscriptions(e.Channel)) {
				address := func(n *raft.NodeStatus) (host, port string) { return sub.Client.(listener).c.addressOf(n, self) }
				for _, name := range names {
					sub.Send(e.Message(name, address))
				}
			}
		},
		Disconnect: func() {
			s.log.Warn("no quorum: disconnecting Valkey clients so that they ask Sentinel for another node")
			for _, c := range s.clients.list() {
				c.replies.Kill(noQuorum)
			}
		},
		Dismiss: s.dismissStranded,
	}
}

func (c *conn) topology() *sentinel.Topology {
	t := &sentinel.Topology{Status: c.s.backend.Status(), Forwards: !c.s.opts.Cluster}
	t.HideReplicas = t.Forwards && c.sentinelOnly
	for _, n := range t.Status.Nodes {
		if n.Valkey != "" {
			host, port := c.addressOf(&n, t.Status.ID)
			node := sentinel.Node{NodeStatus: n, Host: host, Port: port, SentinelPort: port, RunID: hexID(n.ID + "." + n.Incarnation)}
			if c.sentinelOnly {
				node.SentinelPort = c.s.sentinel.Port(n.ID)
			}
			t.Nodes = append(t.Nodes, node)
		}
	}
	return t
}

func aboutMaster(write func(t *sentinel.Topology, w *resp.Buffer, name string)) func(*conn, [][]byte) {
	return func(c *conn, a [][]byte) {
		if len(a[2]) > sentinel.NameBytesMax {
			c.w.Error("ERR a master name may have at most " + itoa(sentinel.NameBytesMax) + " bytes")
			return
		}
		name := string(a[2])
		c.s.sentinel.Use(name)
		t := c.topology()
		// Clients need opposite replies here, and differ only in their spelling: see DESIGN.md.
		t.NullIfUnknown = string(a[0]) == "sentinel"
		t.MixedCase = string(a[0]) == "SENTINEL" && (string(a[1]) == "slaves" || string(a[1]) == "get-master-addr-by-name")
		write(t, &c.w, name)
	}
}

func cmdSentinelMasters(c *conn, _ [][]byte) {
	for _, name := range c.s.sentinel.Configured {
		c.s.sentinel.Use(name)
	}
	c.topology().WriteMasters(&c.w, c.s.sentinel.Configured)
}

var sentinelHelp = []string{
	"CKQUORUM <master-name>", "    Report whether this node reaches a majority.",
	"GET-MASTER-ADDR-BY-NAME <master-name>", "    Return the host and port of the leader. Any name is accepted.",
	"MASTER <master-name>", "    Describe the leader.",
	"MASTERS", "    Describe the leader under each configured master name.",
	"MYID", "    Return the ID of this node.",
	"REPLICAS <master-name>", "    List the followers.",
	"SENTINELS <master-name>", "    List the other nodes.",
}
