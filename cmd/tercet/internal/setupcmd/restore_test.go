package setupcmd

import (
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/clusterdir"
)

func TestOldHostsGoneDoesNotOverrideAStartingNode(t *testing.T) {
	d := directory{t, filepath.Join(t.TempDir(), "prod"), fmt.Sprintf("127.%d.%d.", 1+rand.N(250), rand.N(250))}
	d.must(initLine)
	text, err := os.ReadFile(d.open().Path(clusterdir.BundleFile(d.open().Nodes[0])))
	d.check(err)
	b, err := bundle.Parse(text)
	d.check(err)
	certificate, err := tls.X509KeyPair([]byte(b.Cert), []byte(b.Key))
	d.check(err)
	d.finish()

	listener, err := net.Listen("tcp", b.Node.Addr(bundle.HTTPPort))
	if err != nil {
		t.Skip("the test needs a second loopback address with a free HTTP port:", err)
	}
	node := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, `{"code":"no_leader"}`, http.StatusServiceUnavailable)
	}))
	node.Listener.Close()
	node.Listener, node.TLS = listener, &tls.Config{Certificates: []tls.Certificate{certificate}}
	node.StartTLS()
	defer node.Close()
	if code, output := d.run(restoreLine); code != cli.ExitPrecondition || !strings.Contains(output, "still runs at $1") {
		t.Errorf("exit code %d:\n%s", code, output)
	}
}
