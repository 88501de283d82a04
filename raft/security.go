package raft

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/raft/internal/peer"
)

// PeerFiles names the PEM files that secure connections between nodes: this node's certificate and key, and the CAs that sign node
// certificates. A certificate is for one node, and its DNS names must include that node's ID.
type PeerFiles struct{ Cert, Key, CA string }

// PeerTLS returns a mutual TLS configuration for connections between nodes. The files are reread for each connection, so a renewed
// certificate or an additional CA takes effect without a restart.
//
// Nodes are dialled by address, so the expected name is not known in advance. A certificate is therefore verified against the CAs
// alone, and then compared with the identity that its holder claims (see admitPeer).
func PeerTLS(f PeerFiles) (*tls.Config, error) {
	authorities := func() (*x509.CertPool, error) {
		pool := x509.NewCertPool()
		if err := userfile.AddCertificates(pool, f.CA); err != nil {
			return nil, err
		}
		return pool, nil
	}
	if _, err := authorities(); err != nil {
		return nil, err
	}
	load := func() (*tls.Certificate, error) {
		pair, err := userfile.KeyPair(f.Cert, f.Key)
		if err != nil {
			return nil, err
		}
		return &pair, nil
	}
	if _, err := load(); err != nil {
		return nil, err
	}
	return PeerTLSOf(authorities, load), nil
}

// PeerTLSOf is like PeerTLS, but gets the CAs and the certificate from functions, which it calls for each connection.
func PeerTLSOf(authorities func() (*x509.CertPool, error), load func() (*tls.Certificate, error)) *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true,
		GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return load() },
		GetClientCertificate:   func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return load() },
		ClientAuth:             tls.RequireAnyClientCert,
		// Both ends verify in VerifyConnection, which runs for every handshake, resumed ones included.
		InsecureSkipVerify: true, //nolint:gosec // see above: the name to expect is not that of the address
		VerifyConnection: func(s tls.ConnectionState) error {
			if len(s.PeerCertificates) == 0 {
				return errors.New("no certificate was presented")
			}
			chain := x509.NewCertPool()
			for _, c := range s.PeerCertificates[1:] {
				chain.AddCert(c)
			}
			roots, err := authorities()
			if err != nil {
				return err
			}
			_, err = s.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: chain,
				KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}})
			return err
		},
	}
}

// admitPeer checks that a node's certificate matches the name in its handshake. Without TLS, the name is trusted.
func admitPeer(h peer.Hello, state *tls.ConnectionState) error {
	if state == nil {
		return nil
	}
	if len(state.PeerCertificates) == 0 {
		return errors.New("no certificate was presented")
	}
	if names := state.PeerCertificates[0].DNSNames; !slices.Contains(names, h.ID.Name()) {
		return fmt.Errorf("the certificate is for %q, not for node %s", names, h.ID.Name())
	}
	return nil
}
