package server

import (
	"net/http"
	"net/netip"
	"strings"

	"tercet.dev/tercet/internal/errs"
)

// checkHost refuses a request addressed to a host that is not this node. A page in a browser can make a name of its
// own resolve to 127.0.0.1 (DNS rebinding), but it cannot change the Host header. Where authentication is required, whoever has
// no token gets nowhere anyway, and the names a proxy uses need not be known here.
func (s *Server) checkHost(r *http.Request) *errs.Error {
	if s.authorizer != nil && s.authorizer.Required() {
		return nil
	}
	if seen := s.hostSeen.Load(); seen != nil && *seen == r.Host {
		return nil
	}
	host := normalHost(r.Host)
	if _, err := netip.ParseAddr(host); err != nil && !s.hosts[host] {
		return errs.New(errs.MisdirectedHost, "the Host header is not an address or name of this node")
	}
	h := strings.Clone(r.Host)
	s.hostSeen.Store(&h)
	return nil
}

// normalHost cuts the port and a final dot, and the brackets of an IPv6 literal.
func normalHost(host string) string {
	if i := strings.LastIndexByte(host, ':'); i >= 0 && (strings.HasSuffix(host[:i], "]") || strings.IndexByte(host, ':') == i) {
		host = host[:i]
	}
	if len(host) > 1 && host[0] == '[' && host[len(host)-1] == ']' {
		host = host[1 : len(host)-1]
	}
	return strings.ToLower(strings.TrimSuffix(host, "."))
}

// checkOrigin refuses requests that change something and that a browser made on behalf of another site's page.
// Clients that are no browsers send neither header, or do not lie about it.
func checkOrigin(r *http.Request) *errs.Error {
	if (r.Method == http.MethodGet || r.Method == http.MethodHead) && !strings.HasPrefix(r.URL.Path, contactPrefix) { // there a GET takes a message
		return nil
	}
	if site := r.Header["Sec-Fetch-Site"]; len(site) > 0 {
		if site[0] == "same-origin" || site[0] == "none" {
			return nil
		}
	} else if origin := r.Header["Origin"]; len(origin) == 0 {
		return nil
	} else if _, host, ok := strings.Cut(origin[0], "://"); ok && strings.EqualFold(host, r.Host) {
		return nil
	}
	return errs.New(errs.Forbidden, "cross-site requests are not allowed")
}
