package setupcmd

import (
	"crypto/tls"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/readiness"
	"tercet.dev/tercet/internal/testing/testcert"
)

func TestRestartPresentsItsCertificate(t *testing.T) {
	pair := testcert.New(t, t.TempDir()).Issue("operator")
	node := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	node.Config.ErrorLog = log.New(io.Discard, "", 0)
	node.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	node.StartTLS()
	defer node.Close()
	for files, accepted := range map[[2]string]bool{{pair.CertFile, pair.KeyFile}: true, {}: false} {
		certificates, err := clientCertificates(files[0], files[1])
		if err != nil {
			t.Fatal(err)
		}
		request, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, node.URL, nil)
		response, err := readiness.NewClient(certificates).Do(request)
		if err == nil {
			response.Body.Close()
		}
		if (err == nil) != accepted {
			t.Errorf("%q: %v", files, err)
		}
	}
	for _, files := range [][2]string{{pair.CertFile, ""}, {"", pair.KeyFile}, {pair.KeyFile, pair.CertFile}} {
		if _, err := clientCertificates(files[0], files[1]); err == nil {
			t.Errorf("%q is accepted", files)
		}
	}
}
