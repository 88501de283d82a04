package cli

import (
	"crypto/tls"
	"errors"

	"github.com/spf13/cobra"
)

// RegisterExplicit is Register for a command that has no default cluster, and does not retry. serverUsage describes --server.
func (c *Connection) RegisterExplicit(cmd *cobra.Command, serverUsage string) {
	c.flags = cmd.Flags()
	c.flags.StringVar(&c.context, "context", "", "`name` of the saved connection settings of a running cluster (see tercet context)")
	c.flags.StringSliceVar(&c.servers, "server", nil, serverUsage)
	c.registerCredentials()
}

// Explicit reports whether the command line names a cluster. The environment and the current context do not count.
func (c *Connection) Explicit() bool { return c.onCommandLine("server") || c.onCommandLine("context") }

// An Endpoint is where the flags say to connect, and how.
type Endpoint struct {
	Servers []string
	Token   string
	// TLS is nil for the system's CAs.
	TLS *tls.Config
}

// Endpoint returns the settings of an Explicit connection, for a command that makes its own connections.
func (c *Connection) Endpoint(a *App) (e Endpoint, err error) {
	if c.context == "" && !c.onCommandLine("server") {
		return e, Usage(errors.New("--context is empty"))
	}
	if err := c.applyContext(a); err != nil {
		return e, err
	}
	if e.Token, err = c.Token(a.Getenv); err != nil {
		return e, err
	}
	e.Servers = c.servers
	e.TLS, err = c.tls()
	return e, err
}
