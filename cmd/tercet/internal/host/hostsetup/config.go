package hostsetup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/probe"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/certs"
)

func (h *Host) certificateFiles(b *bundle.Bundle) []file {
	files := []file{{path: h.path("tls.key"), content: b.Key}, {path: h.path("tls.crt"), content: b.Cert}}
	if b.CA != "" {
		files = append(files, file{path: h.path("ca.pem"), content: b.CA})
	}
	return files
}

// certificateNames returns the names in the installed certificate, or "" if that is unreadable.
func (h *Host) certificateNames() string {
	chain, err := certs.Read(h.path("tls.crt"))
	if err != nil {
		return ""
	}
	return strings.Join(slices.Sorted(slices.Values(probe.Names(chain[0]))), ", ")
}

func (h *Host) configFile(ctx context.Context, b *bundle.Bundle) file {
	// A name may resolve to loopback on its own host, and an address may be that of a NAT.
	listen := bundle.Node{Host: "0.0.0.0"}
	if net.ParseIP(b.Node.Host) != nil && isLocal(ctx, b.Node.Host) {
		listen = b.Node
	}
	var text strings.Builder
	text.WriteString("# Written by `tercet setup`, which keeps your changes. `tercet server --help` lists all settings.\n")
	set := func(key, value string) { fmt.Fprintf(&text, "%s: %q\n", key, value) }
	set("node-id", b.Node.ID)
	set("data", h.data)
	set("http", listen.Addr(bundle.HTTPPort))
	set("peer", listen.Addr(bundle.PeerPort))
	if b.Install.Valkey {
		set("valkey", listen.Addr(bundle.ValkeyPort))
	}
	set("tls-cert", h.path("tls.crt"))
	set("tls-key", h.path("tls.key"))
	text.WriteString("peers:\n")
	for _, n := range b.Install.Nodes {
		set("  "+n.ID, n.Addr(bundle.PeerPort))
	}
	if b.Node.Generation > 0 {
		set("join", strings.Join(otherPeers(b), ","))
	}
	for _, name := range slices.Sorted(maps.Keys(b.Install.Settings)) {
		set(name, b.Install.Settings[name])
	}
	fmt.Fprintf(&text, "auth:\n  tokens:\n    - {name: admin, sha256: %q, scopes: [admin, publish, receive]}\n", b.Install.AdminSHA256)
	return file{path: h.Config, content: text.String(), settings: true}
}

func otherPeers(b *bundle.Bundle) (addrs []string) {
	for _, n := range b.Install.Nodes.Without(b.Node.ID) {
		addrs = append(addrs, n.Addr(bundle.PeerPort))
	}
	return addrs
}

// setting returns a value of the configuration file, which the user may have edited, or "".
func (h *Host) setting(key string) string {
	var settings map[string]any
	if text, err := userfile.Read(h.Config); err == nil {
		_ = yaml.Unmarshal(text, &settings) // --check-config reports a mistake
	}
	value, _ := settings[key].(string)
	return value
}

func (h *Host) followDataSetting() { h.data = filepath.Clean(cmp.Or(h.setting("data"), h.data)) }
