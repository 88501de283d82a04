package compat

import (
	"context"
	"slices"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/internal/held"
	"tercet.dev/tercet/compat/internal/peers"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/kv"
)

// This file connects package held to connections and to CONFIG SET.

// heldKeys is Patterns.Select for the current command. A client that has turned replies off means to discard what it pops.
func (c *conn) heldKeys(patterns *held.Patterns, row *kv.Command, args [][]byte) []byte {
	if c.replies.Muted() {
		return nil
	}
	keys := patterns.Select(row, args)
	if keys == nil || slices.Contains(keys, 0) {
		c.s.holder.Unheld.Observe(row, args)
	}
	return keys
}

// hold turns the call of a pop into a held one. It returns nil after it has replied with an error.
func (c *conn) hold(call *engine.Call, keys []byte) *held.Pop {
	pop, args, err := c.holds.Begin(keys, call.Args)
	if err != nil {
		c.replies.Fail(render.ErrorText(err))
		return nil
	}
	call.Args, c.replies.Command().Receipt = args, pop
	return pop
}

// setHeldPatterns finishes a CONFIG SET that changes held.Parameter. It replies once every reachable node has the value.
func setHeldPatterns(c *conn, args [][]byte, value []byte) {
	if c.inExec {
		c.w.Error("ERR " + held.Parameter + " cannot be set inside a transaction")
		return
	}
	if c.s.cell != nil {
		if err := c.s.cell.RefuseValkey(); err != nil {
			c.w.Error("ERR " + err.Error())
			return
		}
	}
	// Other parameters need no leader, so the command has not waited for current ACL rules yet.
	spec, _ := command.Find(args)
	if c.admission.unconfirmed && !c.admission.confirm(spec, args) {
		return
	}
	if text := c.s.cluster.NeedLevel(held.Parameter, feature.Level7); text != "" {
		c.w.Error(text)
		return
	}
	c.logAudit(spec.Name, quoteArguments(args[2:]))
	ctx, cancel := c.requestContext()
	defer cancel()
	if err := c.s.holder.Setting.Set(ctx, value); err != nil {
		c.w.Error(render.ErrorText(err))
		return
	}
	_, _ = c.s.peers.Others(peers.ReloadConfig) // cannot fail: the request has no arguments
	c.w.OK()
}

func (s *Server) serveReloadConfig([][]byte) []peers.Item {
	ctx, cancel := context.WithTimeout(s.ctx, peers.Timeout)
	defer cancel()
	s.holder.Setting.Reload(ctx)
	return nil
}
