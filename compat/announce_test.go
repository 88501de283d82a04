package compat

import (
	"net"
	"strings"
	"testing"

	"tercet.dev/tercet/raft"
)

// TestWildcardListenersAreAnnouncedByPeerHost: with --valkey 0.0.0.0:P, every reply that names another node names that node's host.
func TestWildcardListenersAreAnnouncedByPeerHost(t *testing.T) {
	f := newFake()
	f.leading, f.status.ID = false, "n2"
	for i, host := range []string{"192.0.2.1", "192.0.2.2", "c.example"} {
		f.status.Nodes[i].Valkey, f.status.Nodes[i].Peer = "0.0.0.0:6379", host+":7401"
	}
	_, addr := start(t, Options{Backend: f, Cluster: true})
	c := dial(t, addr)
	c.want("XLEN k", "-MOVED 7629 192.0.2.1:6379")
	for line, wants := range map[string][]string{
		"CLUSTER SLOTS":    {"|192.0.2.1|", "|127.0.0.1|", "|c.example|"},
		"CLUSTER SHARDS":   {"|192.0.2.1|", "|127.0.0.1|", "|c.example|"},
		"CLUSTER NODES":    {" 192.0.2.1:6379@6379 master", " 127.0.0.1:6379@6379 myself", " c.example:6379@6379 slave"},
		"ROLE":             {"|192.0.2.1|:6379"},
		"INFO replication": {"master_host:192.0.2.1"},
	} {
		got := c.do(strings.Fields(line)...)
		for _, want := range wants {
			if !strings.Contains(got, want) {
				t.Errorf("%s lacks %q: %s", line, want, got)
			}
		}
	}
}

// localAt is a connection that arrived at an address.
type localAt struct {
	net.Conn
	ip string
}

func (l localAt) LocalAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(l.ip), Port: 6379} }

func TestAddressOfAnotherNode(t *testing.T) {
	for _, row := range []struct{ local, valkey, peer, want string }{
		{"192.0.2.2", "198.51.100.1:6380", "192.0.2.1:7401", "198.51.100.1"},
		{"192.0.2.2", "[::]:6380", "[2001:db8::1]:7401", "2001:db8::1"},
		{"127.0.0.2", "0.0.0.0:6380", "127.0.0.3:7401", "127.0.0.3"},
		{"192.0.2.2", "0.0.0.0:6380", "127.0.0.1:7401", "192.0.2.2"}, // all nodes on one machine, the client on another
		{"192.0.2.2", ":6380", "", "192.0.2.2"},
	} {
		c := &conn{nc: localAt{ip: row.local}}
		if host, port := c.addressOf(&raft.NodeStatus{ID: "n1", Valkey: row.valkey, Peer: row.peer}, "n2"); host != row.want || port != "6380" {
			t.Errorf("%+v: %s, %s", row, host, port)
		}
	}
}

func TestStandaloneNodeListsNoReplicas(t *testing.T) {
	_, addr := start(t, Options{Backend: newFake()})
	c := dial(t, addr)
	if got := c.do("INFO", "replication"); !strings.Contains(got, "role:master") || strings.Contains(got, "slave0:") {
		t.Error(got)
	}
	if got := c.do("ROLE"); !strings.HasSuffix(got, "|*0") {
		t.Error(got)
	}
}
