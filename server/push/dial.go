package push

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"syscall"
	"time"

	"tercet.dev/tercet/internal/sys/descriptors"
)

// A Guard decides which addresses may be pushed to. It checks the resolved address at dial time, so DNS rebinding cannot bypass it.
// No redirect to another address is followed.
type Guard struct {
	// Allow lists non-public networks that may be pushed to, also without TLS.
	Allow []netip.Prefix
	// Own reports whether an address belongs to a node of the cluster. Those are refused, because a push would reach the node from a
	// trusted network position.
	Own func(netip.AddrPort) bool
}

// ParseAllow reads the value of --push-allow: networks, or single addresses.
func ParseAllow(list []string) ([]netip.Prefix, error) {
	var out []netip.Prefix
	for _, s := range list {
		if addr, err := netip.ParseAddr(s); err == nil {
			out = append(out, netip.PrefixFrom(addr.Unmap(), addr.Unmap().BitLen()))
			continue
		}
		p, err := netip.ParsePrefix(s)
		if err != nil {
			return nil, fmt.Errorf("%q is neither a network such as 10.1.0.0/16 nor an address", s)
		}
		out = append(out, p.Masked())
	}
	return out, nil
}

// BlockedError reports a push that was not sent because its destination is not allowed.
type BlockedError struct {
	Addr   netip.AddrPort
	Reason string
}

// Error implements error.
func (e *BlockedError) Error() string {
	return fmt.Sprintf("pushes may not go to %s: %s", e.Addr, e.Reason)
}

// special lists the non-public networks that netip has no predicate for.
var special = []struct {
	prefix netip.Prefix
	reason string
}{
	{netip.MustParsePrefix("0.0.0.0/8"), "not a public address"},
	{netip.MustParsePrefix("100.64.0.0/10"), "a carrier-grade NAT address"},
	{netip.MustParsePrefix("192.0.0.0/24"), "not a public address"},
	{netip.MustParsePrefix("192.0.2.0/24"), "a documentation address"},
	{netip.MustParsePrefix("192.88.99.0/24"), "a relay address"},
	{netip.MustParsePrefix("198.18.0.0/15"), "a benchmarking address"},
	{netip.MustParsePrefix("198.51.100.0/24"), "a documentation address"},
	{netip.MustParsePrefix("203.0.113.0/24"), "a documentation address"},
	{netip.MustParsePrefix("240.0.0.0/4"), "a reserved address"},
	{netip.MustParsePrefix("::/96"), "an IPv4-compatible address"},
	{netip.MustParsePrefix("64:ff9b::/96"), "a NAT64 address"},
	{netip.MustParsePrefix("64:ff9b:1::/48"), "a NAT64 address"},
	{netip.MustParsePrefix("100::/64"), "a discard address"},
	{netip.MustParsePrefix("2001::/23"), "an address reserved for protocol assignments"},
	{netip.MustParsePrefix("2001:db8::/32"), "a documentation address"},
	{netip.MustParsePrefix("2002::/16"), "a 6to4 address"},
	{netip.MustParsePrefix("fec0::/10"), "a site-local address"},
}

// private returns why an address is not public, or "" if it is.
func private(a netip.Addr) string {
	switch {
	case !a.IsValid(), a.IsUnspecified():
		return "an unspecified address"
	case a.IsLoopback():
		return "a loopback address"
	case a.IsPrivate():
		return "a private address"
	case a.IsLinkLocalUnicast():
		return "a link-local address"
	case a.IsMulticast():
		return "a multicast address"
	}
	for _, s := range special {
		if s.prefix.Contains(a) {
			return s.reason
		}
	}
	if !a.IsGlobalUnicast() {
		return "not a public address"
	}
	return ""
}

// Check returns a *BlockedError if a resolved address may not be pushed to. It ignores IPv6 zones.
func (g *Guard) Check(addr netip.AddrPort, tls bool) error {
	a := addr.Addr().WithZone("").Unmap()
	addr = netip.AddrPortFrom(a, addr.Port())
	if p := addr.Port(); p != 80 && p != 443 && p <= 1023 {
		return &BlockedError{addr, fmt.Sprintf("port %d is a system port; use 80, 443 or one above 1023", p)}
	}
	if g.Own != nil && g.Own(addr) {
		return &BlockedError{addr, "a node of this cluster"}
	}
	if slices.ContainsFunc(g.Allow, func(p netip.Prefix) bool { return p.Contains(a) }) {
		return nil
	}
	if reason := private(a); reason != "" {
		return &BlockedError{addr, reason + " not listed in --push-allow"}
	}
	if !tls {
		return &BlockedError{addr, "http:// is allowed only for networks in --push-allow"}
	}
	return nil
}

// CheckURL parses a URL and applies the checks that need no DNS lookup.
func (g *Guard) CheckURL(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	switch {
	case err != nil:
		return nil, errors.New("the URL is not well formed")
	case u.Scheme != "https" && u.Scheme != "http":
		return nil, errors.New("the URL must begin with https://, or http:// for networks in --push-allow")
	case u.Host == "" || u.Hostname() == "" || u.Opaque != "":
		return nil, errors.New("the URL has no host")
	case u.User != nil:
		return nil, errors.New("the URL must not contain a user or password; use bearerToken")
	case u.Fragment != "" || u.RawFragment != "":
		return nil, errors.New("the URL must have no fragment")
	}
	port := uint64(443)
	if u.Scheme == "http" {
		port = 80
		if len(g.Allow) == 0 {
			return nil, errors.New("http:// is allowed only for networks in --push-allow, which is empty: " +
				"use https://, or restart every node with the endpoint's network in --push-allow")
		}
	}
	if p := u.Port(); p != "" {
		if port, err = strconv.ParseUint(p, 10, 16); err != nil || port == 0 {
			return nil, errors.New("the URL's port is not valid")
		}
	}
	if addr, err := netip.ParseAddr(u.Hostname()); err == nil {
		if err := g.Check(netip.AddrPortFrom(addr, uint16(port)), u.Scheme == "https"); err != nil {
			return nil, err
		}
	}
	return u, nil
}

// Connection-level timeouts and limits, independent of how long a handler runs.
const (
	dialTimeout     = 10 * time.Second
	tlsTimeout      = 10 * time.Second
	idleConnTimeout = 60 * time.Second
	// silenceMax is how long a peer may leave TCP data or an HTTP/2 ping unacknowledged before the connection is dropped. Otherwise pushes
	// would hang on a connection to a dead machine.
	silenceMax = 60 * time.Second
	// responseHeaderBytesMax limits the size of a response's headers.
	responseHeaderBytesMax = 64 << 10
)

// dialer returns a dial function that checks each resolved address with the guard before connecting.
func (g *Guard) dialer(tls bool) func(ctx context.Context, network, addr string) (net.Conn, error) {
	d := net.Dialer{
		Timeout: dialTimeout, KeepAlive: 15 * time.Second,
		Control: func(network, address string, c syscall.RawConn) error {
			if network != "tcp4" && network != "tcp6" {
				return &BlockedError{Reason: network + " is not TCP"}
			}
			addr, err := netip.ParseAddrPort(address)
			if err != nil {
				return &BlockedError{Reason: "the address " + address + " is not an IP address and port"}
			}
			setUserTimeout(c, silenceMax)
			return g.Check(addr, tls)
		},
	}
	return descriptors.Dialer(&d)
}

// onlyTrailingSlash is a CheckRedirect function. It follows one 307 or 308 that only adds or removes the path's
// trailing slash, as Next.js sends with trailingSlash, and returns any other redirect.
func onlyTrailingSlash(next *http.Request, via []*http.Request) error {
	from, to := via[0].URL, next.URL
	sameEndpoint := from.Scheme == to.Scheme && from.Host == to.Host && from.RawQuery == to.RawQuery
	slash := from.EscapedPath()+"/" == to.EscapedPath() || from.EscapedPath() == to.EscapedPath()+"/"
	if len(via) == 1 && next.Method == http.MethodPost && sameEndpoint && slash {
		return nil
	}
	return http.ErrUseLastResponse
}
