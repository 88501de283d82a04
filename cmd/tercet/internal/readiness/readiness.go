// Package readiness asks a node whether it is in sync, for the commands that restart one node at a time.
package readiness

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"tercet.dev/tercet/server"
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

// A SlowDiskError is the answer of a node that only its disk keeps out of the in-sync set.
type SlowDiskError string

func (e SlowDiskError) Error() string { return string(e) }

// SlowPolls is how many such answers in a row end a wait. A catch-up that has just ended can explain the first ones.
const SlowPolls = 20

// InSync returns why the node at an address is not in sync. It tries both schemes, since the restarts may be turning TLS on or off.
func InSync(ctx context.Context, client *http.Client, addr string) error {
	err := ready(ctx, client, "https://"+addr)
	if errors.Is(err, http.ErrSchemeMismatch) {
		err = ready(ctx, client, "http://"+addr)
	}
	return err
}

func ready(ctx context.Context, client *http.Client, base string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, base+"/readyz?insync", nil)
	if err != nil {
		return err
	}
	response, err := client.Do(request)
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
	case response.Header.Get(server.HeaderNotInSync) == server.NotInSyncSlowDisk:
		return SlowDiskError(text)
	case response.StatusCode == http.StatusServiceUnavailable:
		return errors.New(text)
	case response.StatusCode != http.StatusOK || text != "ok":
		return fmt.Errorf("the response is not a node's: %s, %q", response.Status, text)
	}
	return nil
}
