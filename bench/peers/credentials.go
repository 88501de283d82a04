package main

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"path/filepath"

	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/internal/sys/selfsigned"
)

// credentials secure a system and its clients. The zero value means plain TCP without a token.
type credentials struct {
	certificate *selfsigned.Certificate
	// config is a configuration file that gives Tercet's nodes the token.
	config string
	token  string
	tls    *tls.Config
}

// newCredentials creates a certificate and a token, and writes their files to dir.
func newCredentials(dir string) (c credentials, err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return c, err
	}
	certificate, err := selfsigned.New(dir)
	if err != nil {
		return c, err
	}
	c = credentials{certificate: certificate, config: filepath.Join(dir, "auth.yaml"), token: rand.Text(), tls: certificate.Client}
	const config = "auth:\n  tokens:\n    - {name: bench, sha256: \"%x\", scopes: [publish, receive, admin]}\n"
	return c, writeFile(dir, "auth.yaml", fmt.Sprintf(config, sha256.Sum256([]byte(c.token))))
}

// tercetArguments returns the flags that secure all three ports of a node. With --insecure, its Valkey port needs no login, like Valkey's here.
func (c credentials) tercetArguments() []string {
	if c.tls == nil {
		return nil
	}
	return append(c.certificate.NodeArguments(), "--config", c.config, "--insecure")
}

// valkeyArguments returns the flags that make Valkey listen on a port, and secure its clients and its replication.
func (c credentials) valkeyArguments(port int) []string {
	if c.tls == nil {
		return []string{"--port", fmt.Sprint(port)}
	}
	return []string{
		"--port", "0", "--tls-port", fmt.Sprint(port), "--tls-replication", "yes", "--tls-auth-clients", "no",
		"--tls-ca-cert-file", c.certificate.File, "--tls-cert-file", c.certificate.File, "--tls-key-file", c.certificate.KeyFile,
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
