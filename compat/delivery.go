package compat

import (
	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/raft"
)

// poll runs an XREADGROUP or XAUTOCLAIM synchronously, which needs no log entry if the command finds no entries. The client must have no
// other command in flight.
func (c *conn) poll(op *operation.Op) {
	ctx, cancel := c.requestContext()
	defer cancel()
	reply, err := c.s.backend.Propose(ctx, raft.Proposal{Command: op.Encode()})
	c.replies.NoteWrite(&reply, err)
	c.formatDelivery(op, &reply.Result, err)
	c.replies.Emit()
}

// formatDelivery is formatResult for a command that delivers stream entries.
func (c *conn) formatDelivery(op *operation.Op, r *engine.Result, err error) {
	if err == nil {
		err = c.deliveries.Finish(op.Command, r, c.replies.Held())
	}
	c.formatResult(op.Format, r, err)
}
