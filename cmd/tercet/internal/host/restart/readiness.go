package restart

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/raft/memberfile"
)

const requestTimeout = 5 * time.Second

// NewClient returns a client for readiness probes, with certificates for nodes that require one. Like the kubelet, it
// does not verify the nodes' certificates: it sends no secret, and they need not cover the addresses between nodes.
func NewClient(certificates []tls.Certificate) *http.Client {
	return &http.Client{Timeout: requestTimeout, Transport: &http.Transport{
		DisableKeepAlives: true,                                                              // a node that stops waits for its connections
		TLSClientConfig:   &tls.Config{InsecureSkipVerify: true, Certificates: certificates}, //nolint:gosec // see above
	}}
}

// checkOthers requires a node that is in sync in every other zone. A zone has one voter, so its further nodes are
// predecessors or successors of that.
func (n *Node) checkOthers(ctx context.Context) error {
	self, others, err := memberfile.Read(n.Data)
	if err != nil {
		return fmt.Errorf("the other nodes' addresses are unknown: %w", err)
	}
	others = slices.DeleteFunc(others, func(other memberfile.Node) bool { return other.Zone == self.Zone })
	problems := make([]error, len(others))
	var probes sync.WaitGroup
	for i, other := range others {
		probes.Go(func() { problems[i] = n.otherInSync(ctx, other) })
	}
	probes.Wait()

	zones := make(map[string]bool)
	for i, other := range others {
		zones[other.Zone] = zones[other.Zone] || problems[i] == nil
	}
	var away error
	for i, other := range others {
		if !zones[other.Zone] {
			away = errors.Join(away, fmt.Errorf("  %s at %s: %w", other.Name(), httpAddr(other), problems[i]))
		}
	}
	switch {
	case away != nil:
		return fmt.Errorf("not all other nodes are in sync:\n%w", away)
	case len(zones) == 1:
		return errors.New("the cluster has two zones, so it has no quorum without this node")
	}
	return nil
}

// otherInSync refuses a loopback address of another host, at which this host's own node would answer.
func (n *Node) otherInSync(ctx context.Context, other memberfile.Node) error {
	addr := httpAddr(other)
	if isLoopback(addr) && !isLoopback(other.Peer) {
		return fmt.Errorf("it cannot be checked from this host, because it runs at %s and its HTTP address is loopback; "+
			"give it an `http` address that the other hosts reach", other.Peer)
	}
	return n.inSync(ctx, addr)
}

func isLoopback(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

// httpAddr takes the host from the peer address if the node listens on all interfaces.
func httpAddr(n memberfile.Node) string {
	host, port, _ := net.SplitHostPort(n.HTTP)
	if ip := net.ParseIP(host); host == "" || ip.IsUnspecified() {
		host, _, _ = net.SplitHostPort(n.Peer)
	}
	return net.JoinHostPort(host, port)
}

// inSync tries both schemes, since the restarts may be turning TLS on or off.
func (n *Node) inSync(ctx context.Context, addr string) error {
	err := n.ready(ctx, "https://"+addr)
	if errors.Is(err, http.ErrSchemeMismatch) {
		err = n.ready(ctx, "http://"+addr)
	}
	return err
}

func (n *Node) ready(ctx context.Context, base string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, base+"/readyz?insync", nil)
	if err != nil {
		return err
	}
	response, err := n.Client.Do(request)
	if failure, ok := errors.AsType[*url.Error](err); ok {
		return failure.Err // without the URL
	} else if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, 500))
	text, _, _ := strings.Cut(string(body), "\n")
	switch {
	case err != nil:
		return err
	case response.StatusCode == http.StatusServiceUnavailable:
		return errors.New(text)
	case response.StatusCode != http.StatusOK || text != "ok":
		return fmt.Errorf("the response is not a node's: %s, %q", response.Status, text)
	}
	return nil
}
