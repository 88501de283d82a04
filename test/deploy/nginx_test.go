package deploy

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

const publicHost = "queue.example.com"

// A proxy is nginx in front of a cluster.
type proxy struct {
	t    *testing.T
	addr string
	http *http.Client
}

// startNginx runs a configuration with the example's addresses and certificates replaced by the test's.
func startNginx(t *testing.T, c *harness.Cluster, config string) *proxy {
	dir := t.TempDir()
	certs := harness.NewCertificates(t, dir)
	p := &proxy{t: t, addr: harness.FreeAddr(t), http: &http.Client{Transport: &http.Transport{TLSClientConfig: certs.Client}}}
	t.Cleanup(p.http.CloseIdleConnections)
	config = strings.NewReplacer(
		"10.0.0.1:7300", c.Nodes[0].HTTP, "10.0.0.2:7300", c.Nodes[1].HTTP, "10.0.0.3:7300", c.Nodes[2].HTTP, "listen 443", "listen "+p.addr,
		"/etc/nginx/tls/queue.crt", certs.ServerCert, "/etc/nginx/tls/queue.key", certs.ServerKey,
	).Replace(config)
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		config += kind + "_temp_path " + kind + ";\n"
	}
	writeFile(t, filepath.Join(dir, "nginx.conf"), "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}\nhttp {\naccess_log off;\n"+config+"}\n")
	nginx := harness.StartProcess(t, filepath.Join(dir, "log"), dir, nil, "nginx", "-e", "stderr", "-p", dir, "-c", "nginx.conf")
	harness.Until(t, 10*time.Second, "nginx to listen", func() error {
		if !nginx.Alive() {
			t.Fatalf("nginx has exited:\n%s", nginx.Log())
		}
		conn, err := net.Dial("tcp", p.addr)
		if err == nil {
			conn.Close()
		}
		return err
	})
	return p
}

// do sends a request for the public host name, with headers given as name, value pairs. It repeats a request that gets
// 429 or 503, which a node returns during an election, and fails the test on any other status than want.
func (p *proxy) do(want int, method, path string, body []byte, header ...string) (response []byte) {
	p.t.Helper()
	harness.Until(p.t, 20*time.Second, method+" "+path, func() error {
		req, _ := http.NewRequestWithContext(p.t.Context(), method, "https://"+p.addr+path, bytes.NewReader(body))
		req.Host = publicHost + ":8443"
		for i := 0; i < len(header); i += 2 {
			req.Header.Set(header[i], header[i+1])
		}
		resp, err := p.http.Do(req)
		if err != nil {
			p.t.Fatal(err)
		}
		defer resp.Body.Close()
		if response, err = io.ReadAll(resp.Body); err != nil {
			p.t.Fatal(err)
		}
		switch resp.StatusCode {
		case want:
		case http.StatusTooManyRequests, http.StatusServiceUnavailable:
			return errors.New(string(response))
		default:
			p.t.Fatalf("%s %s: %s %.300s, want %d", method, path, resp.Status, response, want)
		}
		return nil
	})
	return response
}

func TestNginx(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{Args: []string{"--public-host", publicHost}})
	example := readDeployFile(t, "nginx/tercet.conf")

	plain := startNginx(t, c, strings.Replace(example, "proxy_set_header Host $http_host;", "", 1))
	if response := plain.do(http.StatusBadRequest, "POST", "/api/v3/topic/orders", nil); !bytes.Contains(response, []byte("misdirected_host")) {
		t.Errorf("without the Host header: %s", response)
	}

	p := startNginx(t, c, example)
	roundTrip := func(body []byte) {
		t.Helper()
		p.do(http.StatusCreated, "POST", "/api/v3/topic/orders", body, "Tenant_id", "acme", "Origin", "https://"+publicHost+":8443")
		var m struct {
			ReceiptHandle string
			Headers       map[string]string
			Body          []byte
		}
		response := p.do(http.StatusOK, "POST", "/api/v3/topic/orders/consumer/g", nil, "Accept", "application/x-ndjson", "Tercet-Wait-Seconds", "30")
		if err := json.Unmarshal(response, &m); err != nil || !bytes.Equal(m.Body, body) || len(m.Headers) != 1 || m.Headers["tenant_id"] != "acme" {
			t.Fatalf("received %d of %d bytes with headers %v: %v", len(m.Body), len(body), m.Headers, err)
		}
		p.do(http.StatusNoContent, "DELETE", "/api/v3/topic/orders/consumer/g/lease/"+m.ReceiptHandle, nil)
	}
	roundTrip(bytes.Repeat([]byte("large "), 1<<20))
	p.do(http.StatusOK, "PUT", "/v1/topics/a%2F%2Fb", nil)

	c.Leader().Kill()
	c.Leader()
	for range 3 { // round robin reaches the dead node
		roundTrip([]byte("after failover"))
	}
}
