package compat

import (
	"fmt"
	"net"
	"strings"

	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/pubsub"
)

// ServeSentinel is like Serve for a port that is only a Sentinel: it reports that mode, has no data
// commands, and publishes only Sentinel's events. It shares the server's users, TLS and limits.
// All of a server's Sentinel listeners must have the same port number.
func (s *Server) ServeSentinel(l net.Listener) error {
	_, port, err := net.SplitHostPort(l.Addr().String())
	if err != nil {
		l.Close()
		return fmt.Errorf("compat: %w", err)
	}
	s.sentinel.SetPort(port)
	return s.serve(l, true)
}

// onSentinelPort reports whether the Sentinel port has a command.
func onSentinelPort(spec *command.Spec) bool {
	switch name, _, _ := strings.Cut(spec.Name, "|"); name {
	case "sentinel", "auth", "hello", "ping", "quit", "client", "command", "info", "role",
		"subscribe", "unsubscribe", "psubscribe", "punsubscribe":
		return true
	}
	return false
}

// busOf returns the channels of a client's port.
func busOf(c *conn) *pubsub.Bus {
	if c.sentinelOnly {
		return c.s.sentinelBus
	}
	return c.s.bus
}

// hasInfoSection reports whether INFO has a section on a client's port.
func hasInfoSection(c *conn, name string) bool {
	switch name {
	case "server", "clients", "stats", "cpu":
		return true
	}
	return c.sentinelOnly == (name == "sentinel")
}

func infoSentinel(c *conn, b *strings.Builder) { c.topology().WriteInfo(b, c.s.sentinel.Configured) }
