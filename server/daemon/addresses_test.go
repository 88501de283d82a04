package daemon

import (
	"net"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
)

func TestJoiningNodeAdvertisesItsNewAddress(t *testing.T) {
	for _, c := range []struct{ peer, entry, join, want string }{
		{"10.0.0.4:7400", "10.0.0.2:7400", "10.0.0.1:7400", "10.0.0.4:7400"},
		{"q4:7400", "q2:7400", "q1:7400", "q4:7400"},
		{":7404", "127.0.0.1:7402", "127.0.0.1:7401", "127.0.0.1:7404"},
		{"0.0.0.0:7400", "q2:7400", "q1:7400", "q2:7400"},
		{"127.0.0.1:7400", "proxy:7400", "q1:7400", "proxy:7400"},
		{"10.0.0.4:7400", "nat:7400", "", "nat:7400"},
	} {
		o := Defaults()
		o.NodeID, o.Data, o.Insecure = "n2", t.TempDir(), true
		o.Peer, o.Peers, o.Join = c.peer, []string{"n2=" + c.entry}, strings.Fields(c.join)
		if cfg, err := o.Raft(); err != nil || cfg.PeerAddr != c.want {
			t.Errorf("%+v: advertises %s, %v", c, cfg.PeerAddr, err)
		}
	}
}

func listenOnLoopback(t *testing.T) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

func TestJoiningNodeKeepsAnEntryThatLeadsToIt(t *testing.T) {
	own, other := listenOnLoopback(t), listenOnLoopback(t)
	own.Close()
	other.Close()
	peer := own.Addr().String()
	alias := strings.Replace(peer, "127.0.0.1", "localhost", 1)
	for entry, want := range map[string]string{alias: alias, other.Addr().String(): peer} {
		o := Defaults()
		o.NodeID, o.Data, o.Peer, o.Peers, o.Join = "n2", t.TempDir(), peer, []string{"n2=" + entry}, []string{"q1:7400"}
		n := &Node{cfg: o, log: o.Logger}
		if err := n.confirmEntry(t.Context()); err != nil {
			t.Fatal(err)
		}
		if cfg, err := n.cfg.Raft(); err != nil || cfg.PeerAddr != want {
			t.Errorf("with the entry %s it advertises %s, %v", entry, cfg.PeerAddr, err)
		}
	}
}

func TestMemberKeepsTheAddressWithWhichItJoined(t *testing.T) {
	unreachable := listenOnLoopback(t)
	unreachable.Close()
	entry := unreachable.Addr().String()
	for _, probed := range []bool{false, true} { // an earlier release did not probe
		o, l := Defaults(), listenOnLoopback(t)
		o.NodeID, o.Data, o.Peer, o.Peers, o.Join = "n2", t.TempDir(), l.Addr().String(), []string{"n2=" + entry}, []string{"q1:7400"}
		advertised := func() string {
			n := &Node{cfg: o, log: o.Logger}
			if err := n.confirmEntry(t.Context()); err != nil {
				t.Fatal(err)
			}
			cfg, _ := n.cfg.Raft()
			return cfg.PeerAddr
		}
		want := entry
		if probed {
			want = advertised()
		}
		member, err := raft.Start(t.Context(), raft.Config{Name: "n2", Dir: o.Data, PeerAddr: o.Peer, PeerListeners: []net.Listener{l},
			WALSegmentSize: 8 << 20, MemoryBudget: 64 << 20, DiskReserve: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		testenv.Eventually(t, "the cluster ID", func() bool { return raft.Belongs(o.Data) })
		member.Close()
		if got := advertised(); got != want || probed == (got == entry) {
			t.Errorf("probed %v: it advertises %s, want %s", probed, got, want)
		}
	}
}

func TestPeerNameOnLoopback(t *testing.T) {
	for _, c := range []struct {
		peer, member string
		refused      bool
	}{{"q1:7400", "10.0.0.2:7400", true}, {"q1:7400", "127.0.0.1:7402", false}, {"localhost:7400", "10.0.0.2:7400", false}} {
		cfg := raft.Config{Dir: t.TempDir(), PeerAddr: c.peer, Join: []string{c.member}, PeerListeners: []net.Listener{listenOnLoopback(t)}}
		if err := checkPeerListener(t.Context(), c.peer, &cfg); (err != nil) != c.refused {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
