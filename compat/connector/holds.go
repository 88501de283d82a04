package connector

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"time"

	"tercet.dev/tercet/compat/internal/link"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/syncutil"
)

// holdLink carries the confirmations and returns of held pops, which a client's own link could not while it is
// blocked. The connector has no password, so it logs in as a client that pops.
type holdLink struct {
	c *Connector

	// calling guards the connection, which was opened to choice with the login opener.
	calling sync.Mutex
	wire    *wire
	choice  *choice
	opener  []byte

	mu sync.Mutex
	// auth is an AUTH command, or nil for none. proven is set while it is known to be that of a user who may pop.
	auth   []byte
	proven bool
}

// offer takes the login of a client that is about to pop, unless there is a better one.
func (h *holdLink) offer(auth []byte) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.proven {
		h.auth = auth
	}
}

// prove takes the login of a client that has popped, likewise.
func (h *holdLink) prove(auth []byte) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.proven {
		h.auth, h.proven = auth, true
	}
}

// call has a node run a command of the holder. All of them can be repeated.
func (h *holdLink) call(ctx context.Context, args [][]byte) (kv.Value, error) {
	words := make([]any, len(args))
	for i, arg := range args {
		words[i] = arg
	}
	frame := link.AppendFrame(nil, link.Call, words...)
	h.calling.Lock()
	defer h.calling.Unlock()
	ctx, cancel := context.WithTimeout(ctx, h.c.opts.Patience)
	defer cancel()
	for {
		v, err := h.try(ctx, frame)
		if err == nil {
			return v, nil
		}
		h.closeLocked()
		if reply, ok := errors.AsType[replyError](err); ok && !link.Refused(reply) && !link.Unknown(reply) {
			h.mu.Lock()
			h.proven = false // as after a change of the password
			h.mu.Unlock()
		}
		if !syncutil.Sleep(ctx, redialDelay) {
			return kv.Null, err
		}
	}
}

func (h *holdLink) try(ctx context.Context, frame []byte) (_ kv.Value, err error) {
	h.mu.Lock()
	auth := h.auth
	h.mu.Unlock()
	if h.wire != nil && (h.choice.current.Err() != nil || !bytes.Equal(auth, h.opener)) {
		h.closeLocked()
	}
	deadline, _ := ctx.Deadline()
	if h.wire == nil {
		if err := h.open(ctx, auth, deadline); err != nil {
			return kv.Null, err
		}
	}
	reply, err := h.wire.ask(frame, time.Until(deadline))
	if err != nil {
		return kv.Null, err
	}
	encoded, ok := link.CutBulk(reply)
	if !ok {
		return kv.Null, replyError(reply)
	}
	return kv.Decode(bytes.Clone(encoded))
}

func (h *holdLink) open(ctx context.Context, auth []byte, deadline time.Time) (err error) {
	if h.choice, _, err = h.c.cluster.choose(ctx); err != nil {
		return err
	}
	if h.wire, err = dial(h.choice.current, h.choice.node.addr, &h.c.opts, time.Until(deadline)); err != nil {
		return err
	}
	h.opener = auth
	if auth == nil {
		return nil
	}
	reply, err := h.wire.ask(auth, time.Until(deadline))
	if err == nil && isError(reply) {
		return replyError(reply)
	}
	return err
}

func (h *holdLink) close() {
	h.calling.Lock()
	defer h.calling.Unlock()
	h.closeLocked()
}

func (h *holdLink) closeLocked() {
	if h.wire != nil {
		h.wire.close()
		h.wire = nil
	}
}
