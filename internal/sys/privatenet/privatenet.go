// Package privatenet tells the addresses of private networks from public ones.
package privatenet

import "net/netip"

// shared is the range of RFC 6598, which kOps gives to pods and Tailscale to hosts.
var shared = netip.MustParsePrefix("100.64.0.0/10")

// Contains reports whether an address is in a range of RFC 1918, RFC 4193 or RFC 6598.
func Contains(a netip.Addr) bool { return a.IsPrivate() || shared.Contains(a.Unmap()) }
