package harness

import (
	"crypto/tls"
	"crypto/x509"
	"testing"

	"tercet.dev/tercet/internal/testing/testcert"
)

// Certificates holds the files of a test CA and of a server and a client certificate.
type Certificates struct {
	// CA is the authority; ServerCert and ServerKey are for 127.0.0.1 and localhost, ClientCert and ClientKey for clients.
	CA, ServerCert, ServerKey, ClientCert, ClientKey string
	// Client is the configuration of a client that trusts the authority and has the client's certificate.
	Client *tls.Config
}

// NewCertificates makes an authority and certificates in dir.
func NewCertificates(tb testing.TB, dir string) *Certificates {
	tb.Helper()
	ca := testcert.New(tb, dir)
	issue := func(name string, usage x509.ExtKeyUsage) testcert.Pair {
		c := testcert.Template("localhost", "127.0.0.1")
		c.KeyUsage, c.ExtKeyUsage = x509.KeyUsageDigitalSignature, []x509.ExtKeyUsage{usage}
		return ca.Sign(name, c)
	}
	server, client := issue("server", x509.ExtKeyUsageServerAuth), issue("client", x509.ExtKeyUsageClientAuth)
	return &Certificates{
		CA: ca.CertFile, ServerCert: server.CertFile, ServerKey: server.KeyFile, ClientCert: client.CertFile, ClientKey: client.KeyFile,
		Client: &tls.Config{RootCAs: ca.Pool, Certificates: []tls.Certificate{client.TLS}, MinVersion: tls.VersionTLS12},
	}
}
