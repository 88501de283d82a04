package raft

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testcert"
)

// authority issues the certificates of nodes.
type authority struct {
	*testcert.Authority
	t *testing.T
}

func newAuthority(t *testing.T) *authority { return &authority{testcert.New(t, t.TempDir()), t} }

func (a *authority) node(name string) PeerFiles {
	pair := a.Issue(name, name)
	return PeerFiles{CA: a.CertFile, Cert: pair.CertFile, Key: pair.KeyFile}
}

func (a *authority) tls(f PeerFiles) *tls.Config {
	cfg, err := PeerTLS(f)
	if err != nil {
		a.t.Fatal(err)
	}
	return cfg
}

// A cluster whose nodes have certificates does its work, and takes none of those who have another node's certificate,
// one of another authority, or none.
func TestPeerTLS(t *testing.T) {
	ours, theirs := newAuthority(t), newAuthority(t)
	secured := make(map[string]*tls.Config)
	for _, name := range founders {
		secured[name] = ours.tls(ours.node(name))
	}
	c := newCluster(t, func(cfg *Config) { cfg.PeerTLS = secured[cfg.Name] })
	c.start(founders...)
	c.inSync(3)
	for _, name := range founders {
		c.allZones(c.node(name), 3)
	}
	c.members(c.node("n1").AddMember, "n4")
	for what, wrong := range map[string]*tls.Config{
		"another node's certificate":      secured["n3"],
		"another authority's certificate": theirs.tls(theirs.node("n4")),
		"no certificate":                  nil,
	} {
		cfg := c.configOf("n3")
		cfg.Name, cfg.Dir, cfg.PeerAddr, cfg.Peers = "n4", t.TempDir(), freeAddr(t), nil
		cfg.Join, cfg.PeerTLS = []string{c.addrs["n1"], c.addrs["n2"], c.addrs["n3"]}, wrong
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		n, err := Start(ctx, cfg)
		cancel()
		if err == nil {
			_ = n.Close()
			t.Errorf("a node with %s joined", what)
		}
	}
	// A node without TLS stops with the remedy, whether it joins or bootstraps.
	for _, join := range [][]string{{c.addrs["n1"]}, nil} {
		cfg := c.configOf("n3")
		cfg.Dir, cfg.PeerAddr, cfg.PeerTLS, cfg.Join = t.TempDir(), freeAddr(t), nil, join
		if join != nil {
			cfg.Peers = nil
		}
		if err := c.startWith(cfg); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "tercet cluster token create n3") {
			t.Errorf("without TLS, joining %v: %v", join, err)
		}
	}
	cfg := c.configOf("n3")
	cfg.Name, cfg.Dir, cfg.PeerAddr, cfg.Peers = "n4", t.TempDir(), freeAddr(t), nil
	cfg.Join, cfg.PeerTLS = []string{c.addrs["n1"], c.addrs["n2"], c.addrs["n3"]}, ours.tls(ours.node("n4"))
	if err := c.startWith(cfg); err != nil {
		t.Fatalf("a node with its own certificate: %v", err)
	}
	c.agree()
}

// TestAuthoritiesAreReadAgain: a file that comes to hold a second authority is used from the next connection on, so that an
// authority can be replaced while the nodes run.
func TestAuthoritiesAreReadAgain(t *testing.T) {
	ours, theirs := newAuthority(t), newAuthority(t)
	n1, n2 := ours.node("n1"), theirs.node("n2")
	server, client := ours.tls(n1), theirs.tls(n2)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	meet := func() error {
		answered := make(chan error, 1)
		go func() {
			conn, err := l.Accept()
			if err == nil {
				err = tls.Server(conn, server).HandshakeContext(t.Context())
				conn.Close()
			}
			answered <- err
		}()
		conn, err := tls.Dial("tcp", l.Addr().String(), client)
		if err == nil {
			defer conn.Close()
		}
		return errors.Join(err, <-answered)
	}
	if meet() == nil {
		t.Fatal("nodes of different authorities believe each other")
	}
	first, err := os.ReadFile(n1.CA)
	if err != nil {
		t.Fatal(err)
	}
	second, err := os.ReadFile(n2.CA)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range []string{n1.CA, n2.CA} {
		if err := os.WriteFile(f, append(first, second...), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := meet(); err != nil {
		t.Errorf("with both authorities in the files: %v", err)
	}
}
