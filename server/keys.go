package server

import (
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/latin1"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// checkKey rejects a message with a message key or a concurrency key at the gateway.
func (s *Server) checkKey(m *proto.NewMessage) *errs.Error {
	if len(m.Headers) == 0 {
		return nil
	}
	// Header parsing appends the keys last, so only the last header needs checking.
	switch m.Headers[len(m.Headers)-1].Name {
	case proto.HeaderConcurrencyKey:
		return s.env.NeedCluster(wire.HeaderConcurrencyKey)
	case proto.HeaderKey:
		return s.env.NeedCluster(wire.HeaderKey)
	}
	return nil
}

// setKey validates and records the value of wire.HeaderKey, wire.HeaderConcurrencyKey or wire.HeaderDebounceKey.
func (p *messageHead) setKey(name, value string) *errs.Error {
	if len(value) == 0 || len(value) > limits.MessageKeyBytesMax || !request.ValidValue(value) {
		return errs.New(errs.InvalidHeader, "%s must have 1 to %d bytes and no control characters", name, limits.MessageKeyBytesMax)
	}
	value = canonicalKey(value, limits.MessageKeyBytesMax)
	switch name {
	case wire.HeaderKey:
		p.key = value
	case wire.HeaderDebounceKey:
		p.debounceKey = value
	default:
		p.concurrencyKey = value
	}
	return nil
}

// canonicalKey returns a key as UTF-8, because @vercel/queue encodes the same key as Latin-1 in a send and as UTF-8 in a batch. A
// key whose UTF-8 form would exceed the limit is left unchanged, since that form could not be sent anyway.
func canonicalKey(key string, bytesMax int) string {
	if text := latin1.ToUTF8(key); len(text) <= bytesMax {
		return text
	}
	return key
}

// addKeyHeaders appends the keys to the message's headers, where the engine and consumers read them.
func (p *messageHead) addKeyHeaders() (e *errs.Error) {
	if p.key != "" && p.concurrencyKey != "" && p.key != p.concurrencyKey {
		return errs.New(errs.InvalidHeader, "a message has one key, but %s and %s differ", wire.HeaderKey, wire.HeaderConcurrencyKey)
	}
	if p.key != "" {
		e = p.addHeader(proto.HeaderKey, p.key)
	}
	if e == nil && p.concurrencyKey != "" {
		e = p.addHeader(proto.HeaderConcurrencyKey, p.concurrencyKey)
	}
	return e
}
