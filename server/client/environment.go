package client

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"strings"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire/preview"
)

// ConfigFromEnv returns the Config for the variables that the JavaScript and Python clients read:
//
//	TERCET_URL      the nodes' URLs, with commas between them; it is required
//	TERCET_NODES    under `tercet dev`, all nodes, of which TERCET_URL has one
//	TERCET_TOKEN    the token
//	TERCET_CA       the PEM file of a private CA
//	TERCET_PREVIEW  in a preview, its name
//
// It fails where the platform marks a preview, as with VERCEL_ENV, unless TERCET_PREVIEW is set or TERCET_OWN_CLUSTER is true.
func ConfigFromEnv() (Config, error) {
	cfg := Config{
		Servers: api.ServersOf(os.Getenv("TERCET_URL"), os.Getenv("TERCET_NODES")),
		Token:   strings.TrimSpace(os.Getenv("TERCET_TOKEN")),
	}
	if len(cfg.Servers) == 0 {
		return Config{}, errors.New("tercet: set TERCET_URL to the nodes' URLs, such as https://q1.example.com:7300,https://q2.example.com:7300")
	}
	name, set := os.LookupEnv(preview.Variable)
	if set && name == "" {
		return Config{}, errors.New("tercet: TERCET_PREVIEW is empty: name the preview, or unset it in production")
	}
	if err := preview.CheckUnnamed(os.LookupEnv); err != nil && !set {
		return Config{}, fmt.Errorf("tercet: %w", err)
	}
	cfg.Preview = name
	if file := os.Getenv("TERCET_CA"); file != "" {
		pool, err := readCAs(file)
		if err != nil {
			return Config{}, fmt.Errorf("tercet: TERCET_CA: %w", err)
		}
		cfg.TLS = &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}
	}
	return cfg, nil
}

func readCAs(file string) (*x509.CertPool, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(bytes.TrimPrefix(text, []byte("\ufeff"))) {
		return nil, fmt.Errorf("%s has no certificate in PEM format", file)
	}
	return pool, nil
}
