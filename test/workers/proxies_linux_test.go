package workers

import (
	"crypto/tls"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"regexp"
	"sync"
	"syscall"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// A planned restart lets the requests finish that HAProxy has passed to the node.
func TestRestartBehindHAProxy(t *testing.T) {
	testenv.Integration(t)
	c := startCutOff(t, "", true, "--drain-grace=1m")
	client := http.Client{Transport: &http.Transport{TLSClientConfig: c.certificates.Client, ExpectContinueTimeout: patience}}
	defer client.CloseIdleConnections()
	finish := make(chan struct{})
	var begun, sends sync.WaitGroup
	defer sends.Wait()
	defer close(finish)
	for range c.Nodes { // each goes to the node with the fewest requests
		begun.Add(1)
		reached := sync.OnceFunc(begun.Done)
		body, upload := io.Pipe()
		ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{Got100Continue: reached})
		request, _ := http.NewRequestWithContext(ctx, http.MethodPost, c.urls[0]+"/api/v3/topic/t", body)
		request.Header = http.Header{"Authorization": {"Bearer " + adminToken}, "Expect": {"100-continue"}}
		sends.Go(func() {
			<-finish
			io.WriteString(upload, "message")
			upload.Close()
		})
		sends.Go(func() {
			defer reached()
			response, err := client.Do(request)
			if err != nil {
				t.Error(err)
			} else {
				response.Body.Close()
				if response.StatusCode != http.StatusCreated {
					t.Error(response.Status)
				}
			}
		})
		begun.Wait()
	}
	t.Cleanup(c.victim.Kill)
	c.victim.Process().Signal(syscall.SIGTERM)
	noticed := regexp.MustCompile(`tercet/` + c.victim.ID + ` is (stopping|DOWN)`)
	testenv.Eventually(t, "HAProxy to notice", func() bool { return noticed.MatchString(c.haproxy.Log()) })
}

// `fetch` prefers HTTP/2, and keeps using a connection whose requests have timed out.
func TestPushHelperLeavesADeadConnection(t *testing.T) {
	testenv.Integration(t)
	c, certificates := startCluster(t, harness.Options{Nodes: 1}), harness.NewCertificates(t, t.TempDir())
	node, _ := url.Parse(c.urls[0])
	proxy := httputil.NewSingleHostReverseProxy(node)
	var first sync.Once
	var dead string
	front := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		first.Do(func() { dead = r.RemoteAddr })
		if r.RemoteAddr != dead {
			proxy.ServeHTTP(w, r)
			return
		}
		io.Copy(io.Discard, r.Body) // or the server would not notice a close
		<-r.Context().Done()
	}))
	pair, err := tls.LoadX509KeyPair(certificates.ServerCert, certificates.ServerKey)
	if err != nil {
		t.Fatal(err)
	}
	front.TLS = &tls.Config{Certificates: []tls.Certificate{pair}, NextProtos: []string{"h2", "http/1.1"}}
	front.EnableHTTP2 = true
	front.StartTLS()
	t.Cleanup(front.Close)
	send := newRig(t, c, sdkSender(t, "helper")).startSender("TERCET_URL="+front.URL, "NODE_EXTRA_CA_CERTS="+certificates.CA)
	if err := send(0); err != nil {
		t.Error(err)
	}
}
