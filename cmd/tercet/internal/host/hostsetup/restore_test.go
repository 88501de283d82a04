package hostsetup

import (
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/internal/testing/testcert"
)

func TestStartingNodeAtAnOldHostForbidsARestore(t *testing.T) {
	network := fmt.Sprintf("127.%d.%d.", 1+rand.N(250), rand.N(250))
	starting, down := bundle.Node{ID: "n1", Host: network + "1"}, bundle.Node{ID: "n1", Host: network + "2"}
	listener, err := net.Listen("tcp", starting.Addr(bundle.HTTPPort))
	if err != nil {
		t.Skip("the test needs a second loopback address with a free HTTP port:", err)
	}
	ca := testcert.New(t, t.TempDir())
	node := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, `{"code":"no_leader"}`, http.StatusServiceUnavailable)
	}))
	node.Listener.Close()
	node.Listener, node.TLS = listener, &tls.Config{Certificates: []tls.Certificate{ca.Issue("n1", starting.Host).TLS}}
	node.StartTLS()
	defer node.Close()

	h, _ := InDirectory(t.TempDir(), t.Logf)
	check := func(restored bundle.Node) error {
		install := &bundle.Install{Nodes: bundle.Nodes{restored}, Restore: &bundle.Restore{OldNodes: bundle.Nodes{starting}}}
		return h.checkNoOtherCluster(t.Context(), &bundle.Bundle{Node: restored, CA: string(ca.CertPEM), Install: install})
	}
	if err := check(down); err == nil || !strings.Contains(err.Error(), "the old cluster still runs at "+starting.Host) {
		t.Errorf("onto another host: %v", err)
	}
	if err := check(starting); err != nil {
		t.Errorf("onto the same host, where it may be a new node: %v", err)
	}
}
