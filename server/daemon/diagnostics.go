package daemon

import (
	"bytes"
	"os"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/internal/sys/diskspace"
	"tercet.dev/tercet/internal/sys/hostclock"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/nodecert"
)

// registerDiagnostics adds the metrics with which `tercet doctor` and the alert rules check a node's setup.
func (n *Node) registerDiagnostics(cfg *raft.Config) {
	gauge := func(name, help string, labels prometheus.Labels, value func() float64) {
		n.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help, ConstLabels: labels}, value))
	}
	gauge("tercet_node_info", "1, labelled with the node's ID and zone.", prometheus.Labels{"node": cfg.Name, "zone": n.Raft.Status().Zone},
		func() float64 { return 1 })
	gauge("tercet_clock_timestamp_seconds", "The node's wall clock at the time of the scrape.", nil,
		func() float64 { return float64(hostclock.Wall().UnixMicro()) / 1e6 })
	gauge("tercet_oidc_issuers", "OIDC issuers in the node's configuration.", nil, func() float64 { return float64(len(n.cfg.Security.from.OIDC)) })
	n.registry.MustRegister(n.cfg.certificateFiles())
	hasToken := n.cfg.watchFoundingToken()
	gauge("tercet_founding_token_present", "1 while the node's settings or its token file hold the founding token.", nil,
		func() float64 { return oneIf(hasToken()) })
	if n.cfg.Container.ValkeyImage {
		gauge("tercet_valkey_image", "1 if the node runs in place of valkey-server.", nil, func() float64 { return 1 })
	}
	if ephemeral, known := diskspace.Ephemeral(n.cfg.Data); known {
		gauge("tercet_disk_ephemeral", "1 if the data directory is on tmpfs, ramfs or overlayfs.", nil, func() float64 { return oneIf(ephemeral) })
	}

	port := func(name, addr string, open func() bool) {
		bind := "loopback"
		// Without --insecure, a port that lacks authentication turns away other machines or does not open at all.
		if public, _ := server.CheckBind(addr, true, false); public && (n.cfg.Insecure || name == "valkey" && n.cfg.Valkey.PrivateNetworks) {
			bind = "network"
		}
		gauge("tercet_port_unauthenticated", "1 while the port serves clients without credentials. bind is where such clients can come from: loopback or network.",
			prometheus.Labels{"port": name, "bind": bind}, func() float64 { return oneIf(open()) })
	}
	port("http", n.cfg.HTTP, func() bool {
		return (!n.security.Tokens.Required() || n.security.Tokens.PresumedOff()) && !n.cfg.Security.certified()
	})
	port("peer", n.cfg.Peer, func() bool { return cfg.PeerTLS == nil })
	if n.valkey != nil {
		port("valkey", n.cfg.Valkey.Addr, n.valkey.srv.Passwordless)
	}
}

func oneIf(set bool) float64 {
	if set {
		return 1
	}
	return 0
}

// watchFoundingToken returns a function that reports whether the node still has the founding token. One from
// a file counts only while the file holds it, so that deleting it needs no restart.
func (o *Config) watchFoundingToken() func() bool {
	tokenFile := userfile.ExpandHome(os.Getenv("TERCET_PEER_TOKEN_FILE"), os.LookupEnv)
	holdsToken := func(file string) bool {
		if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() { // a pipe would block
			return false
		}
		text, _ := userfile.Read(file)
		return bytes.Contains(text, []byte(o.PeerToken))
	}
	founding := nodecert.IsFounding(o.PeerToken)
	if founding && (tokenFile != "" || holdsToken(o.Security.File)) {
		return func() bool { return holdsToken(tokenFile) || holdsToken(o.Security.File) }
	}
	return func() bool { return founding }
}
