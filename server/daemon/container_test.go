package daemon

import (
	"testing"

	"github.com/hashicorp/go-hclog"
)

func TestContainerRefusesPeers(t *testing.T) {
	for _, noPeers := range []bool{false, true} {
		n := &Node{log: hclog.NewNullLogger()}
		n.cfg.Peer, n.cfg.Container.NoPeers = "127.0.0.1:0", noPeers
		listeners, err := n.listenPeers(t.Context(), new(n.cfg.Peer))
		if err != nil {
			t.Fatal(err)
		}
		listeners[0].Close()
		if _, refuses := listeners[0].(refusingListener); refuses != noPeers {
			t.Errorf("NoPeers is %t, and the listener is a %T", noPeers, listeners[0])
		}
	}
}

func TestContainerLeavesOnlyItsDefaultHTTPPort(t *testing.T) {
	taken := "127.0.0.1:0"
	for _, c := range []struct{ anyPort, listens bool }{{false, true}, {false, false}, {true, true}} {
		n := &Node{log: hclog.NewNullLogger()}
		n.cfg.HTTP, n.cfg.Container.AnyHTTPPort = taken, c.anyPort
		n.cfg.Container.Listening = func(addr string) { taken = addr }
		listeners, err := n.listenHTTP(t.Context(), new(taken))
		if (err == nil) != c.listens {
			t.Errorf("%+v: %v", c, err)
		}
		for _, l := range listeners {
			defer l.Close()
		}
	}
}

func TestEmptyLocalTokenIsNoToken(t *testing.T) {
	for secret, want := range map[string]int{"": 0, "secret": 1} {
		if got := (&SecurityConfig{LocalToken: secret}).withLocalToken(nil); len(got) != want {
			t.Errorf("the secret %q gives the tokens %v", secret, got)
		}
	}
}
