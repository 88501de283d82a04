package hostsetup

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/bundle"
	"tercet.dev/tercet/internal/app/client"
)

// probeTimeout bounds a look-up or a request that concerns another host, which may not exist yet.
const probeTimeout = 2 * time.Second

// RunningHost returns the host of a node that belongs to a cluster with this CA for clients, or "" if none responds.
func RunningHost(ctx context.Context, nodes bundle.Nodes, ca string) string {
	running := make([]bool, len(nodes))
	var probes sync.WaitGroup
	for i, n := range nodes {
		probes.Go(func() { running[i] = serves(ctx, n, ca) })
	}
	probes.Wait()
	if i := slices.Index(running, true); i >= 0 {
		return nodes[i].Host
	}
	return ""
}

// serves reports whether a node asks for a token, which it does only once it belongs to a cluster. A node whose
// certificate has expired cannot be asked, but still pushes messages.
func serves(ctx context.Context, n bundle.Node, ca string) bool {
	secure := &tls.Config{MinVersion: tls.VersionTLS12}
	if ca != "" {
		secure.RootCAs = x509.NewCertPool()
		secure.RootCAs.AppendCertsFromPEM([]byte(ca))
	}
	cl, err := client.New(client.Options{Servers: []string{n.URL()}, TLS: secure})
	if err != nil {
		return false
	}
	defer cl.Close()
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, err = cl.ClusterAt(ctx, n.URL())
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok {
		return invalid.Reason == x509.Expired
	}
	response, ok := errors.AsType[*client.Error](err)
	return ok && response.Status == http.StatusUnauthorized
}
