package compat

import (
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// submit proposes a command asynchronously and reserves the next position in the reply queue. staged holds the command's uploads, if any.
// room is the number of bytes of the pipeline limit to reserve for a large reply.
func (c *conn) submit(cmd []byte, format render.Func, staged *staging, room int) {
	c.beforeWrite()
	s := c.replies.Enqueue(format, len(cmd)+room)
	reserve, complete := s.Callbacks()
	if staged != nil {
		complete = func(r raft.Reply, err error) {
			staged.end(err != nil || r.Code != errs.OK)
			s.Complete(r, err)
		}
	}
	c.s.backend.Submit(raft.Proposal{Command: cmd, Timeout: c.s.limits.RequestTimeout, Reserve: reserve, Origin: c.tracking.noLoop}, complete)
}

// passOn sends the commands that this connection has buffered for batching: merged commands and queued scripts go to the leader, and
// forwarded commands to the upstream server.
func (c *conn) passOn() {
	c.sendRun()
	if c.upstream != nil {
		c.upstream.Flush()
	}
}

// beforeWrite must be called before submitting a write that may delete entries. It waits for any read of entries in flight, which may need
// to be continued or retried and must not see the deletion.
func (c *conn) beforeWrite() {
	if c.reading {
		c.reading = !c.settle()
		return
	}
	c.passOn() // enqueue may block until buffered commands have their replies
}

// settle waits until the client's earlier commands have completed. It returns false if the connection is closed.
func (c *conn) settle() bool {
	c.passOn()
	return c.replies.Settle()
}
