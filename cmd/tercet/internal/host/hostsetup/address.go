package hostsetup

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/probe"
	"tercet.dev/tercet/internal/sys/privatenet"
)

// checkIntendedHost keeps a restore from starting on a wrong host, and then again on the right one. Only a private address
// shows that a host is wrong, since a cloud host does not own its public one.
func (h *Host) checkIntendedHost(ctx context.Context, n bundle.Node) error {
	limited, cancel := context.WithTimeout(ctx, probe.Timeout)
	defer cancel()
	addrs, _ := net.DefaultResolver.LookupNetIP(limited, "ip", n.Host) // an unknown name proves nothing
	if slices.ContainsFunc(addrs, func(a netip.Addr) bool { return isLocal(ctx, a.Unmap().String()) }) {
		return nil
	}
	if i := slices.IndexFunc(addrs, privatenet.Contains); i >= 0 && !h.IgnoreAddress {
		return refuse("the bundle restores the cluster on %s, and this host does not have the address %s; nothing was changed\n"+
			"hint: pipe the bundle to that host; if this is that host, behind NAT, add --ignore-address", n.Host, addrs[i].Unmap())
	}
	h.note("this bundle restores the cluster on %s. If that is another host, stop this node before you set that one up, "+
		"or two clusters deliver the same messages", n.Host)
	return nil
}
