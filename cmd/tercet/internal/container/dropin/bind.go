package dropin

import (
	"errors"
	"net"
	"net/netip"
	"regexp"
	"strings"
)

var hostName = regexp.MustCompile(`^[A-Za-z0-9][\w.-]*$`)

func (p *parser) bind(d directive) error {
	hosts := strings.Fields(strings.Join(d.values, " "))
	var all4, all6, named, invalid bool
	for _, host := range hosts {
		host = strings.TrimPrefix(host, "-")
		switch _, err := netip.ParseAddr(host); {
		case host == "*", host == "0.0.0.0":
			all4 = true
		case host == "::*", host == "::":
			all6 = true
		case err != nil:
			named, invalid = true, invalid || !hostName.MatchString(host)
		}
	}
	malformed := errors.New("want IP addresses or host names of this container, or 0.0.0.0 for all")
	switch {
	case all4: // Go then listens on IPv6 too
		p.Bind = []string{"0.0.0.0"}
		if named {
			return p.tolerate(d, malformed)
		}
	case all6 && len(hosts) == 1:
		p.Bind = []string{"::"}
	case all6, invalid, len(hosts) == 0:
		return malformed
	default:
		p.Bind = hosts
	}
	return nil
}

// Addresses lays Bind and Port over a default address. It leaves out the optional hosts that are unavailable.
func (o *Options) Addresses(defaultAddr string) (addrs []string, _ error) {
	host, port, err := net.SplitHostPort(defaultAddr)
	if err != nil {
		return []string{defaultAddr}, nil // the node's own check names the setting
	}
	hosts := o.Bind
	if hosts == nil {
		hosts = []string{host}
	}
	if o.Port != "" {
		port = o.Port
	}
	for _, host := range hosts {
		if host, optional := strings.CutPrefix(host, "-"); !optional || available(host) {
			addrs = append(addrs, net.JoinHostPort(host, port))
		}
	}
	if addrs == nil {
		return nil, errors.New("bind: this container has none of the addresses; 0.0.0.0 means all")
	}
	return addrs, nil
}

func available(host string) bool {
	l, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err == nil {
		l.Close()
	}
	return err == nil
}
