package launch

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"time"
)

// Node holds the settings of one `tercet server`.
type Node struct {
	ID, Zone string
	// Data is the data directory and Log the log file.
	Data, Log string
	// HTTP, Peer and Valkey are the addresses to listen on. Valkey may be empty.
	HTTP, Peer, Valkey string
}

// NewNode returns node i of a cluster in dir, without addresses. Nodes n1, n2, … are in zones a, b, …
func NewNode(dir string, i int) Node {
	id := fmt.Sprintf("n%d", i+1)
	return Node{ID: id, Zone: string(rune('a' + i)), Data: filepath.Join(dir, id), Log: filepath.Join(dir, id+".log")}
}

// Arguments returns the node's command line without the program name and without --peers or --join.
func (n Node) Arguments() []string {
	args := []string{"server", "--node-id", n.ID, "--zone", n.Zone, "--data", n.Data, "--http", n.HTTP, "--peer", n.Peer}
	if n.Valkey != "" {
		args = append(args, "--valkey", n.Valkey)
	}
	return args
}

// Client sends requests to nodes, without retries.
type Client struct {
	HTTP *http.Client
	// Token, if set, is sent as a bearer token.
	Token string
}

// Default has no token and a short timeout, and opens a connection for each request because nodes are killed.
var Default = Client{HTTP: &http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}}

// Patient has no token and no timeout, for requests that may have to wait for an election or a profile.
var Patient = Client{HTTP: &http.Client{Transport: Default.HTTP.Transport}}

// StatusError is a response with a status other than 2xx.
type StatusError struct {
	Code int
	text string
}

// Error implements error.
func (e *StatusError) Error() string { return e.text }

// Get returns the body of the response, also with a [StatusError].
func (c Client) Get(ctx context.Context, url string) ([]byte, error) {
	return c.Do(ctx, http.MethodGet, url, nil)
}

// Do sends a request, with document as its JSON body unless that is nil. It returns the body of the response, also with a [StatusError].
func (c Client) Do(ctx context.Context, method, url string, document any) (body []byte, err error) {
	if document != nil {
		if body, err = json.Marshal(document); err != nil {
			return nil, err
		}
	}
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if document != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if c.Token != "" {
		req.Header.Set("Authorization", "Bearer "+c.Token)
	}
	resp, err := c.HTTP.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err = io.ReadAll(io.LimitReader(resp.Body, 64<<20))
	if err == nil && resp.StatusCode/100 != 2 {
		err = &StatusError{resp.StatusCode, fmt.Sprintf("%s %s: %s: %.1000s", method, url, resp.Status, bytes.TrimSpace(body))}
	}
	return body, err
}

// JSON decodes the body of the response into out, unless out is nil.
func (c Client) JSON(ctx context.Context, url string, out any) error {
	body, err := c.Get(ctx, url)
	if err != nil || out == nil {
		return err
	}
	return json.Unmarshal(body, out)
}

// Ready returns nil if the node at a base URL is ready.
func (c Client) Ready(ctx context.Context, base string) error {
	return c.JSON(ctx, base+"/readyz", nil)
}

// Status is the part of GET /v1/cluster that shows whether a cluster has formed.
type Status struct {
	Leader string   `json:"leader"`
	InSync []string `json:"inSync"`
}

// InSync checks that the nodes at the base URLs are all ready, and then that each knows a leader and reports exactly
// these zones as in sync. If zones is nil it expects as many zones as nodes, by any names. It returns the last status read.
func (c Client) InSync(ctx context.Context, bases, zones []string) (s Status, err error) {
	for _, base := range bases {
		if err := c.Ready(ctx, base); err != nil {
			return s, err
		}
	}
	for _, base := range bases {
		s = Status{}
		if err := c.JSON(ctx, base+"/v1/cluster", &s); err != nil {
			return s, err
		}
		match := len(s.InSync) == len(bases)
		if zones != nil {
			match = slices.Equal(slices.Sorted(slices.Values(s.InSync)), slices.Sorted(slices.Values(zones)))
		}
		if s.Leader == "" || !match {
			return s, fmt.Errorf("%s reports leader %q and in-sync zones %v", base, s.Leader, s.InSync)
		}
	}
	return s, nil
}
