package compat

import (
	"tercet.dev/tercet/compat/internal/proxy"
	"tercet.dev/tercet/compat/internal/replies"
	"tercet.dev/tercet/compat/resp"
)

// proxied adapts a client connection to proxy.Conn.
type proxied struct {
	*replies.Queue
	c *conn
}

func (p proxied) V3() bool { return p.c.w.V3 }

func (p proxied) Refuse(text string) { p.c.refuseInMulti(text) }

func (p proxied) PassOn() { p.c.passOn() }

func (p proxied) Settle() bool { return p.c.settle() }

func (p proxied) Reserve(held *int64, n int64) error { return p.c.memory.Reserve(held, n) }

func (p proxied) Release(held *int64) { p.c.memory.Release(held) }

func (p proxied) Close() { p.c.replies.Kill("upstream") }

func (p proxied) Respond(write func(w *resp.Buffer)) {
	write(&p.c.w)
	p.c.replies.Emit()
}

func (p proxied) Place(after []byte) proxy.Reply { return p.c.replies.Reserve(after) }
