package push

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/raft"
)

const (
	// ownAddressesTTL is how long the nodes' resolved addresses are cached.
	ownAddressesTTL = 5 * time.Second
	// ownTimeout limits a refresh. Names that do not resolve keep their previous addresses.
	ownTimeout = time.Second
)

// ownAddresses recognises the cluster's own listeners: any node's port, on any advertised address or any address of this machine. Host
// names are resolved. If a node on another machine listens on all interfaces, its unadvertised addresses are not recognised.
type ownAddresses struct {
	nodes  func() []raft.NodeStatus
	lookup func(ctx context.Context, network, host string) ([]netip.Addr, error)

	mu      sync.Mutex
	until   time.Time
	names   map[string][]netip.Addr
	ports   []uint16
	machine []netip.Addr
}

// has reports whether addr is a node's listener. addr must have no IPv6 zone and must not be IPv4-mapped.
func (o *ownAddresses) has(addr netip.AddrPort) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if now := time.Now(); now.After(o.until) {
		o.refresh()
		o.until = now.Add(ownAddressesTTL)
	}
	a := addr.Addr()
	if !slices.Contains(o.ports, addr.Port()) {
		return false
	}
	if a.IsLoopback() || a.IsUnspecified() || slices.Contains(o.machine, a) {
		return true
	}
	for _, addrs := range o.names {
		if slices.Contains(addrs, a) {
			return true
		}
	}
	return false
}

func (o *ownAddresses) refresh() {
	ctx, cancel := context.WithTimeout(context.Background(), ownTimeout)
	defer cancel()
	before := o.names
	o.names, o.ports, o.machine = make(map[string][]netip.Addr), nil, nil
	for _, n := range o.nodes() {
		for _, text := range []string{n.HTTP, n.Peer, n.Valkey, n.Sentinel} {
			host, service, err := net.SplitHostPort(text)
			if err != nil {
				continue
			}
			if port, err := net.DefaultResolver.LookupPort(ctx, "tcp", service); err == nil {
				o.ports = append(o.ports, uint16(port))
			}
			if _, known := o.names[host]; known || host == "" {
				continue
			}
			addrs, err := o.lookup(ctx, "ip", host)
			if err != nil {
				addrs = before[host] // the node may be down; keep its last addresses
			}
			o.names[host] = plain(addrs)
		}
	}
	local, _ := net.InterfaceAddrs() // on error, only the advertised addresses are used
	for _, l := range local {
		if p, err := netip.ParsePrefix(l.String()); err == nil {
			o.machine = append(o.machine, p.Addr())
		}
	}
	o.machine = plain(o.machine)
}

// plain normalises addresses for comparison: no IPv6 zone, and not IPv4-mapped.
func plain(addrs []netip.Addr) []netip.Addr {
	out := make([]netip.Addr, len(addrs))
	for i, a := range addrs {
		out[i] = a.WithZone("").Unmap()
	}
	return out
}
