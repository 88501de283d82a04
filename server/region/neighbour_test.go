package region

import (
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/go-hclog"
)

// The client runs in a process of its own, because net/http reads the variables once.
func TestHTTPSProxy(t *testing.T) {
	const host, child = "home.invalid:7300", "TERCET_TEST_PROXIED"
	if os.Getenv(child) != "" {
		n := newNeighbour(&Router{o: Options{Logger: hclog.NewNullLogger()}}, &Remote{Region: "iad1"}, newMessageCounter())
		if n.client.Transport.(*http.Transport).Proxy == nil {
			t.Fatal("the client would connect directly")
		}
		t.Log(n.call(t.Context(), "https://"+host, http.MethodGet, "/", nil))
		return
	}
	var tunnelled atomic.Bool
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tunnelled.Store(r.Method == http.MethodConnect && r.Host == host)
		w.WriteHeader(http.StatusBadGateway)
	}))
	defer proxy.Close()
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestHTTPSProxy$", "-test.v")
	cmd.Env = append(os.Environ(), child+"=1", "HTTPS_PROXY="+proxy.URL, "NO_PROXY=", "no_proxy=")
	if out, err := cmd.CombinedOutput(); err != nil || !tunnelled.Load() {
		t.Errorf("the proxy was not asked for a tunnel: %v\n%s", err, out)
	}
}
