package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"time"

	"tercet.dev/tercet/internal/sys/launch"
)

// credentials secure a system and its clients. The zero value means plain TCP without a token.
type credentials struct {
	// certificate is the file of a self-signed certificate, which all servers present and trust.
	certificate, key string
	// config is a configuration file that gives Tercet's nodes the token.
	config string
	token  string
	tls    *tls.Config
}

// newCredentials creates a certificate and a token, and writes their files to dir.
func newCredentials(dir string) (c credentials, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return c, err
	}
	template := &x509.Certificate{
		Subject:  pkix.Name{CommonName: "tercet-peers"},
		DNSNames: []string{"n1", "n2", "n3"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return c, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return c, err
	}
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	c = credentials{
		certificate: filepath.Join(dir, "tls.pem"), key: filepath.Join(dir, "tls.key"), config: filepath.Join(dir, "auth.yaml"),
		token: rand.Text(), tls: &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "127.0.0.1"},
	}
	c.tls.RootCAs.AppendCertsFromPEM(certificate)
	const config = "auth:\n  tokens:\n    - {name: bench, sha256: \"%x\", scopes: [publish, receive, admin]}\n"
	return c, errors.Join(
		writeFile(dir, "tls.pem", string(certificate)),
		writeFile(dir, "tls.key", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}))),
		writeFile(dir, "auth.yaml", fmt.Sprintf(config, sha256.Sum256([]byte(c.token)))),
	)
}

// tercetArguments returns the flags that secure all three ports of a node.
func (c credentials) tercetArguments() []string {
	if c.tls == nil {
		return nil
	}
	return []string{
		"--config", c.config, "--tls-cert", c.certificate, "--tls-key", c.key,
		"--peer-tls-ca", c.certificate, "--peer-tls-cert", c.certificate, "--peer-tls-key", c.key,
	}
}

// valkeyArguments returns the flags that make Valkey listen on a port, and secure its clients and its replication.
func (c credentials) valkeyArguments(port int) []string {
	if c.tls == nil {
		return []string{"--port", fmt.Sprint(port)}
	}
	return []string{
		"--port", "0", "--tls-port", fmt.Sprint(port), "--tls-replication", "yes", "--tls-auth-clients", "no",
		"--tls-ca-cert-file", c.certificate, "--tls-cert-file", c.certificate, "--tls-key-file", c.key,
	}
}

// url returns the base URL of an HTTP address.
func (c credentials) url(addr string) string {
	if c.tls == nil {
		return "http://" + addr
	}
	return "https://" + addr
}

// client returns a client that is like base, and has the credentials.
func (c credentials) client(base launch.Client) launch.Client {
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: c.tls}
	return launch.Client{HTTP: &http.Client{Timeout: base.HTTP.Timeout, Transport: transport}, Token: c.token}
}
