package target

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// HTTP is the HTTP port of a Tercet cluster.
type HTTP struct {
	urls    []string
	subject bench.Subject

	// Open sets the rest.
	api         *api.Client
	status      wire.Cluster
	description Description
}

// NewHTTP checks base URLs, and connects to nothing. secure may be nil for the system's CAs.
func NewHTTP(urls []string, token string, secure *tls.Config) (*HTTP, error) {
	h := &HTTP{subject: bench.Subject{Variant: "tercet", Token: token}}
	for i, text := range urls {
		if !strings.Contains(text, "://") {
			text = "http://" + text
		}
		u, err := url.Parse(text)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || strings.Trim(u.Path, "/") != "" || u.User != nil {
			return nil, fmt.Errorf("%q: want http://HOST:PORT, https://HOST:PORT, redis://HOST:PORT or rediss://HOST:PORT", Redact(text))
		}
		addr, port := u.Host, "80"
		if u.Scheme == "https" {
			port = "443"
		}
		if u.Port() == "" {
			addr = net.JoinHostPort(u.Hostname(), port)
		}
		if i > 0 && !strings.HasPrefix(h.urls[0], u.Scheme+":") {
			return nil, errors.New("the addresses mix http and https")
		}
		h.urls = append(h.urls, u.Scheme+"://"+u.Host)
		h.subject.Nodes = append(h.subject.Nodes, bench.SubjectNode{HTTP: addr})
	}
	if strings.HasPrefix(h.urls[0], "https:") {
		h.subject.TLS = orSystemCAs(secure)
	}
	return h, nil
}

func orSystemCAs(secure *tls.Config) *tls.Config {
	if secure == nil {
		return &tls.Config{MinVersion: tls.VersionTLS12}
	}
	return secure
}

// Open reads the cluster's status. Close follows it, also after an error.
func (h *HTTP) Open(ctx context.Context) (err error) {
	if h.api, err = api.New(api.Options{Servers: h.urls, Token: h.subject.Token, TLS: h.subject.TLS}); err != nil {
		return err
	}
	h.description = Description{
		Name: "Tercet", Addresses: h.urls, TLS: h.subject.TLS != nil, Durability: Durability{"stored in an unknown way", Unknown},
	}
	// Without the scope for this, Check names all that are missing.
	if h.status, err = h.api.Cluster(ctx); err != nil && !forbidden(err) {
		return err
	}
	if h.status.Health != "" { // a gateway has none
		h.description.Durability = tercetDurability(len(h.status.InSync))
	}
	var addrs []string
	for _, n := range h.subject.Nodes {
		addrs = append(addrs, n.HTTP)
	}
	h.description.Local = isLocal(ctx, addrs)
	return nil
}

// Close closes the connections.
func (h *HTTP) Close() {
	if h.api != nil {
		h.api.Close()
	}
}

func forbidden(err error) bool {
	e, ok := errors.AsType[*api.Error](err)
	return ok && e.Status == http.StatusForbidden
}

// Describe implements Port.
func (h *HTTP) Describe() Description { return h.description }

// HashTag implements Port.
func (h *HTTP) HashTag() string { return "" }

// Subject implements Port.
func (h *HTTP) Subject() (*bench.Subject, bench.Via) { return new(h.subject), bench.ViaHTTP }

// UseLeader sends later loads to the leader alone, as Tercet's clients do, if it is one of the addresses.
func (h *HTTP) UseLeader(ctx context.Context) {
	for i, base := range h.urls {
		var node wire.Node
		if body, err := h.api.ReadAt(ctx, base, "/v1/node"); err == nil && json.Unmarshal(body, &node) == nil && node.ID == h.status.Leader {
			h.subject.Nodes = h.subject.Nodes[i : i+1]
			return
		}
	}
}

// ValkeyPort returns the Valkey port of the host that gets the load, or nil if the nodes have none.
func (h *HTTP) ValkeyPort(login bench.Login) *Valkey {
	leader := slices.IndexFunc(h.status.Nodes, func(n wire.ClusterNode) bool { return n.ID == h.status.Leader })
	if leader < 0 || h.status.Nodes[leader].Valkey == "" {
		return nil
	}
	host, _, _ := net.SplitHostPort(h.subject.Nodes[0].HTTP)
	_, port, _ := net.SplitHostPort(h.status.Nodes[leader].Valkey)
	login.TLS = h.subject.TLS // one certificate serves both ports
	return NewValkey([]string{net.JoinHostPort(host, port)}, login)
}

// Check implements Port. Each scope is tried with a request that stores nothing.
func (h *HTTP) Check(ctx context.Context, name string, bytes int64) error {
	var missing []string
	if _, _, err := h.api.SendBatch(ctx, name, nil, api.Default); forbidden(err) {
		missing = append(missing, "publish")
	}
	if d, err := h.api.Receive(ctx, name, "bench", api.ReceiveOptions{Peek: true}); err == nil {
		_ = d.Close() // it has no messages
	} else if forbidden(err) {
		missing = append(missing, "receive")
	}
	if err := h.Remove(ctx, name); forbidden(err) {
		missing = append(missing, "admin, to delete its topics")
	} else if err != nil {
		return err
	}
	if missing != nil {
		return fmt.Errorf("the token lacks these scopes for the topic %s: %s", name, strings.Join(missing, "; "))
	}
	for _, n := range h.status.Nodes {
		if n.DiskFull || n.DiskFree > 0 && n.DiskFree < 2*bytes {
			return fmt.Errorf("node %s has %s of free disk space, too little for %s: %w",
				Printable(n.ID), bench.FormatBytes(n.DiskFree), bench.FormatBytes(bytes), errNoRoom)
		}
	}
	return nil
}

// Remove implements Port.
func (h *HTTP) Remove(ctx context.Context, name string) error {
	if err := h.api.DeleteTopic(ctx, name); !errors.Is(err, errs.Of(errs.TopicNotFound)) {
		return err
	}
	return nil
}

// ReadBack compares a watch's ledger with the topic. An error says why the missing messages may not be lost.
func (h *HTTP) ReadBack(ctx context.Context, w *bench.Watch, topic string) (bench.Balance, error) {
	const group = "bench"
	s, via := h.Subject()
	balance, err := w.ReadBack(ctx, s, via, group)
	if err != nil || balance.Lost == 0 {
		return balance, err
	}
	g, err := h.api.Group(ctx, topic, group)
	switch {
	case errors.Is(err, errs.Of(errs.TopicNotFound)):
		return balance, nil
	case err != nil:
		return balance, fmt.Errorf("the cluster cannot be read: %w", err)
	case g.Depth > 0:
		return balance, fmt.Errorf("%d messages are stored, but could not be received", g.Depth)
	}
	return balance, nil
}
