package daemon

import (
	"context"
	"fmt"
	"time"
)

// openPortCheck is how often the node looks whether tokens or Valkey users have changed so that the warning applies.
const openPortCheck = 250 * time.Millisecond

// openPortWarning returns a warning if this node's Valkey port bypasses HTTP tokens, or "".
func (n *Node) openPortWarning() string {
	if srv := n.valkeyServer.Load(); srv == nil || !srv.Passwordless() {
		return ""
	}
	who, remedy := "local clients", "create a user and turn off the user default (tercet user set default off)"
	if n.cfg.Insecure {
		who = "anyone who can reach it"
	} else if n.cfg.Valkey.PrivateNetworks {
		who = "clients with private addresses"
	}
	if n.cfg.Valkey.ACL != "" {
		remedy = "give the user default a password in " + n.cfg.Valkey.ACL
	}
	return fmt.Sprintf("tokens protect HTTP only: the Valkey port %s serves the same topics to %s without a password; %s", n.ValkeyAddr, who, remedy)
}

// warnOfOpenPort logs the warning each time it begins to apply: at start, or later with the first token.
func (n *Node) warnOfOpenPort(ctx context.Context) {
	tick := time.NewTicker(openPortCheck)
	defer tick.Stop()
	for logged := ""; ; {
		warning := ""
		if tokens := n.security.Tokens; tokens.Ready() == nil && tokens.Required() && n.cfg.Security.LocalToken == "" {
			warning = n.openPortWarning()
		}
		if warning != "" && warning != logged {
			n.log.Warn(warning)
		}
		logged = warning
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}
