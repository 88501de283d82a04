package daemon

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"

	"tercet.dev/tercet/server/auth"
)

// ContainerConfig fits a node into a network namespace that it may share with other containers, for which loopback is no barrier.
type ContainerConfig struct {
	// ValkeyImage says that the node runs in place of valkey-server, which changes doctor's advice.
	ValkeyImage bool
	// AnyHTTPPort lets the system choose the HTTP port if the configured one is taken.
	AnyHTTPPort bool
	// NoPeers refuses all peer connections, and leaves the peer port free.
	NoPeers bool
	// Listening, if set, gets the HTTP address before any request is answered.
	Listening func(addr string)
}

func (n *Node) listenHTTP(ctx context.Context, advertised *string) ([]net.Listener, error) {
	c := &n.cfg
	listeners, err := n.listen(ctx, "--http", c.HTTP, advertised)
	if c.Container.AnyHTTPPort && errors.Is(err, syscall.EADDRINUSE) {
		c.HTTP, *advertised = anyPort(c.HTTP), anyPort(*advertised)
		listeners, err = n.listen(ctx, "--http", c.HTTP, advertised)
	}
	if err == nil && c.Container.Listening != nil {
		c.Container.Listening(*advertised)
	}
	return listeners, err
}

func (n *Node) listenValkey(ctx context.Context, advertised *string) (all []net.Listener, _ error) {
	for _, addr := range append([]string{n.cfg.Valkey.Addr}, n.cfg.Valkey.MoreAddrs...) {
		listeners, err := n.listen(ctx, "--valkey", addr, advertised)
		if err != nil {
			return nil, err
		}
		all = append(all, listeners...)
	}
	return all, nil
}

func (n *Node) listenPeers(ctx context.Context, advertised *string) ([]net.Listener, error) {
	if n.cfg.Container.NoPeers { // raft needs a listener, and stores the advertised address
		listeners, err := n.listen(ctx, "--peer", anyPort(n.cfg.Peer), advertised)
		return n.refusePeers(listeners, "TERCET_PEER is not set"), err
	}
	listeners, err := n.listen(ctx, "--peer", n.cfg.Peer, advertised)
	return n.guardPeers(listeners), err
}

func anyPort(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	return net.JoinHostPort(host, "0")
}

// guardsHTTP reports whether HTTP needs credentials even after all stored tokens are revoked.
func (o *SecurityConfig) guardsHTTP() bool { return o.Authenticated() || o.LocalToken != "" }

func (o *SecurityConfig) withLocalToken(tokens []auth.Token) []auth.Token {
	if o.LocalToken == "" {
		return tokens
	}
	return append(slices.Clip(tokens), localToken("docker-exec", o.LocalToken))
}

// localToken gives full access to whoever can read its secret in the data directory.
func localToken(name, secret string) auth.Token {
	return auth.Token{Name: name, SHA256: fmt.Sprintf("%x", sha256.Sum256([]byte(secret))), Scopes: []string{"admin,publish,receive"}}
}
