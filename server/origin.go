package server

import (
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"tercet.dev/tercet/internal/errs"
)

// checkHost defends against DNS rebinding by rejecting unknown Host names: a web page can make its own domain resolve to 127.0.0.1,
// but cannot change the Host header. The check is skipped if tokens are required, because such a page has none. Host names of proxies
// then need no configuration.
func (s *Server) checkHost(r *http.Request) *errs.Error {
	if s.authorizer != nil && s.authorizer.Required() {
		return nil
	}
	return s.checkHostName(r)
}

func (s *Server) checkHostName(r *http.Request) *errs.Error {
	if seen := s.hostSeen.Load(); seen != nil && *seen == r.Host {
		return nil
	}
	host := normalHost(r.Host)
	if _, err := netip.ParseAddr(host); err != nil && !s.hosts[host] && !s.hosts["*"] && !(s.hosts[ContainerHosts] && isContainerName(host)) {
		return errs.New(errs.MisdirectedHost, "the Host header is not an address or name of this node")
	}
	h := strings.Clone(r.Host)
	s.hostSeen.Store(&h)
	return nil
}

// ContainerHosts is the entry of Options.PublicHosts that stands for the names which containers have.
const ContainerHosts = "@containers"

// isContainerName reports whether a host is a name of Docker, Podman or Kubernetes. No public DNS server answers for
// those, so a web page cannot rebind one.
func isContainerName(host string) bool {
	suffixes := []string{".svc", ".cluster.local", ".internal", ".localhost", ".dns.podman"}
	return host != "" && !strings.Contains(host, ".") || slices.ContainsFunc(suffixes, func(s string) bool { return strings.HasSuffix(host, s) })
}

// normalHost lower-cases a host and strips its port, trailing dot and IPv6 brackets.
func normalHost(host string) string {
	if i := strings.LastIndexByte(host, ':'); i >= 0 && (strings.HasSuffix(host[:i], "]") || strings.IndexByte(host, ':') == i) {
		host = host[:i]
	}
	if len(host) > 1 && host[0] == '[' && host[len(host)-1] == ']' {
		host = host[1 : len(host)-1]
	}
	return strings.ToLower(strings.TrimSuffix(host, "."))
}

var crossOrigin http.CrossOriginProtection

// checkOrigin defends against cross-site request forgery by rejecting state-changing requests that a browser sent from another origin.
func checkOrigin(r *http.Request) *errs.Error {
	if strings.HasPrefix(r.URL.Path, contactPrefix) { // even a GET of these routes leases a message
		r = &http.Request{Method: http.MethodPost, Host: r.Host, URL: r.URL, Header: r.Header}
	}
	if crossOrigin.Check(r) != nil {
		return errs.New(errs.Forbidden, "cross-site requests are not allowed")
	}
	return nil
}
