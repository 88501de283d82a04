package compat

import (
	"context"

	"tercet.dev/tercet/compat/internal/cluster/peers"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/held"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
)

// This file connects package held to connections and to CONFIG SET.

// heldKeys is Patterns.Select for the current command. A client that has turned replies off means to discard what it pops.
func (c *conn) heldKeys(patterns *held.Patterns, row *kv.Command, args [][]byte) []byte {
	if c.replies.Muted() {
		return nil
	}
	return patterns.Select(row, args)
}

// hold turns the call of a pop into a held one. The pop is nil if a connector holds it. hold returns false after it has replied with an
// error.
func (c *conn) hold(call *proto.Call, keys []byte) (_ *held.Pop, ok bool) {
	if l := c.link; l != nil && l.Ticket != nil {
		call.Args = held.Wrap(l.Holder, l.Ticket, keys, call.Args)
		return nil, true
	}
	pop, args, err := c.holds.Begin(keys, call.Args)
	if err != nil {
		c.replies.Fail(render.ErrorText(err))
		return nil, false
	}
	call.Args, c.replies.Command().Receipt = args, pop
	return pop, true
}

// changeHeldPatterns returns the change of held.Parameter. It is complete once every reachable node has the value.
func (s *Server) changeHeldPatterns(value []byte) *configChange {
	return &configChange{held.Parameter, func(ctx context.Context) error {
		if err := s.holder.Setting.Set(ctx, value); err != nil {
			return err
		}
		_, _ = s.peers.Others(peers.ReloadConfig) // cannot fail: the request has no arguments
		return nil
	}}
}

func (s *Server) serveReloadConfig([][]byte) []peers.Item {
	ctx, cancel := context.WithTimeout(s.ctx, peers.Timeout)
	defer cancel()
	s.holder.Setting.Reload(ctx)
	return nil
}
