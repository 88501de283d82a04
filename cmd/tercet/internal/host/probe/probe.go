// Package probe finds out what answers at the HTTP address of a node, before a command acts on that node's absence.
//
// It accepts any certificate and judges it afterwards, so it can also describe a server that clients would reject. Its
// request therefore carries no secret.
package probe

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/internal/errs"
)

// Timeout bounds a look-up or a request that concerns another host, which may not exist.
const Timeout = 2 * time.Second

// Kind classifies what answers.
type Kind int

// The kinds.
const (
	// Stranger is any other server. It may be the cluster with another CA, or whatever has got the address since.
	Stranger Kind = iota
	// Trusted has a certificate that the cluster's clients accept, or did before it expired. It may be a node that is starting.
	Trusted
	// Member has such a certificate, and belongs to a cluster.
	Member
)

// An Answer describes the server at a node's address.
type Answer struct {
	Node bundle.Node
	Kind Kind
	what string
}

func (a Answer) String() string { return a.what + " answers at " + a.Node.Addr(bundle.HTTPPort) }

// Answers are in the order of their nodes.
type Answers []Answer

// String returns an indented line for each answer.
func (all Answers) String() string {
	var lines []string
	for _, a := range all {
		lines = append(lines, "  "+a.String())
	}
	return strings.Join(lines, "\n")
}

// First returns the first answer of a kind.
func (all Answers) First(kind Kind) (_ Answer, found bool) {
	if i := slices.IndexFunc(all, func(a Answer) bool { return a.Kind == kind }); i >= 0 {
		return all[i], true
	}
	return Answer{}, false
}

// Running returns the first answer that forbids a restore onto the given nodes: a Member, or a Trusted server at another
// host. At one of their own hosts, a Trusted server may be a new node that waits for the restored one.
func (all Answers) Running(restored bundle.Nodes) (_ Answer, found bool) {
	for _, a := range all {
		isNew := slices.ContainsFunc(restored, func(n bundle.Node) bool { return n.Host == a.Node.Host })
		if a.Kind == Member || a.Kind == Trusted && !isNew {
			return a, true
		}
	}
	return Answer{}, false
}

// Hosts probes each host once, and omits those that accept no connection. ca is PEM, or empty for the system's CAs.
func Hosts(ctx context.Context, nodes bundle.Nodes, ca string) Answers {
	all := make(Answers, len(nodes))
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	var probes sync.WaitGroup
	for i, n := range nodes {
		if slices.IndexFunc(nodes, func(other bundle.Node) bool { return other.Host == n.Host }) == i {
			all[i].Node = n
			probes.Go(func() { all[i].Kind, all[i].what = identify(ctx, n.Addr(bundle.HTTPPort), ca) })
		}
	}
	probes.Wait()
	return slices.DeleteFunc(all, func(a Answer) bool { return a.what == "" })
}

// identify returns no description if the address accepts no connection.
func identify(ctx context.Context, addr, ca string) (_ Kind, what string) {
	var seen connection
	server, member, err := seen.ask(ctx, "https://"+addr)
	chain := seen.chain.Load()
	switch {
	case !seen.accepted.Load():
		return Stranger, ""
	case errors.Is(err, http.ErrSchemeMismatch):
		server, _, _ = seen.ask(ctx, "http://"+addr)
		return Stranger, server + " without TLS"
	case chain == nil:
		return Stranger, "a program that accepts connections and completes no TLS handshake"
	}
	host, _, _ := net.SplitHostPort(addr)
	switch leaf := (*chain)[0]; {
	case !trusted(*chain, ca):
		return Stranger, fmt.Sprintf("%s with a certificate from another CA (%q)", server, leaf.Issuer)
	case leaf.VerifyHostname(host) != nil:
		return Stranger, fmt.Sprintf("%s with a certificate for another host (%q)", server, Names(leaf))
	case member:
		return Member, "a node of this cluster"
	}
	return Trusted, server + " with this cluster's certificate"
}

// A connection records how far a request got.
type connection struct {
	accepted atomic.Bool
	chain    atomic.Pointer[[]*x509.Certificate]
}

// ask requests the cluster's status. A node returns that, or asks for a token, only once it belongs to a cluster.
func (c *connection) ask(ctx context.Context, url string) (server string, member bool, _ error) {
	transport := &http.Transport{
		Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true,
		TLSClientConfig: &tls.Config{
			InsecureSkipVerify: true, //nolint:gosec // identify verifies the chain
			VerifyConnection: func(s tls.ConnectionState) error {
				c.chain.Store(&s.PeerCertificates)
				return nil
			},
		},
	}
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{TLSHandshakeStart: func() { c.accepted.Store(true) }})
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/v1/cluster", nil)
	if err != nil {
		return "a server", false, err
	}
	client := http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	response, err := client.Do(request)
	if err != nil {
		return "a server", false, err
	}
	defer response.Body.Close()
	var body struct{ ClusterID, Code string }
	_ = json.NewDecoder(io.LimitReader(response.Body, 1<<20)).Decode(&body) // another server's body leaves it empty
	member = body.ClusterID != "" || response.StatusCode == http.StatusUnauthorized
	if _, known := errs.ByName(body.Code); known || body.ClusterID != "" {
		return "a Tercet node", member, nil
	}
	return "an HTTP server", member, nil
}

// trusted disregards the leaf's expiry, since a node with an expired certificate still pushes messages.
func trusted(chain []*x509.Certificate, ca string) bool {
	options := x509.VerifyOptions{Intermediates: x509.NewCertPool()}
	if ca != "" {
		options.Roots = x509.NewCertPool()
		options.Roots.AppendCertsFromPEM([]byte(ca))
	}
	for _, c := range chain[1:] {
		options.Intermediates.AddCert(c)
	}
	if time.Now().After(chain[0].NotAfter) {
		options.CurrentTime = chain[0].NotAfter
	}
	_, err := chain[0].Verify(options)
	return err == nil
}

// Names returns the DNS names and IP addresses in a certificate.
func Names(c *x509.Certificate) []string {
	names := slices.Clone(c.DNSNames)
	for _, ip := range c.IPAddresses {
		names = append(names, ip.String())
	}
	return names
}
