package held

import (
	"bytes"
	"context"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/syncutil"
)

// A connector is a holder of its own, so its holds do not depend on the node through which it has popped. The nodes
// return them when it falls silent, as they do for each other.

// connectorName stands in place of a node's name, which has no parentheses.
const connectorName = "(connector)"

// NewConnectorHolder returns the holder of a connector. call has a node run a command, and allows for a failover.
func NewConnectorHolder(call func(ctx context.Context, args [][]byte) (kv.Value, error), log hclog.Logger) *Holder {
	h := NewHolder(nil, connectorName, log)
	h.call = func(_ time.Duration, args [][]byte) (kv.Value, error) { return call(h.ctx, args) }
	h.OutageMin = h.SilenceMax // a failover fails no write of a connector's client, and Client.Overloaded tells of others
	return h
}

// Name returns the holder's name in the replicated state.
func (h *Holder) Name() []byte { return h.name }

// IsConnector reports whether a name is that of a connector's holder.
func IsConnector(holder []byte) bool {
	return len(holder) == len(connectorName)+nonceBytes && bytes.HasPrefix(holder, []byte(connectorName))
}

// ConnectorMayCall reports whether a command confirms or returns the holds of a connector.
func ConnectorMayCall(args [][]byte) bool {
	return (string(args[0]) == kv.HoldConfirm || string(args[0]) == kv.HoldReturn) && IsConnector(args[1])
}

// ByDefault reports whether a command is a pop that is held unless the setting excludes it.
func ByDefault(row *kv.Command, args [][]byte) bool { return new(Patterns).Select(row, args) != nil }

// beat keeps a connector's holder from falling silent while it has unconfirmed pops.
func (h *Holder) beat() {
	for awaitSignal(h.ctx, h.probeDue) {
		for syncutil.Sleep(h.ctx, h.SilenceMax/heartbeats) && h.Unconfirmed() > 0 {
			if _, err := h.call(0, [][]byte{[]byte(kv.HoldConfirm), h.name, nil}); err == nil {
				h.outages.contact(h.OutageMin)
			}
		}
	}
}
