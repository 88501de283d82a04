package server

import (
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/latin1"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// optionalKeys reports whether a message key header, which older releases ignored, takes effect. Until the cluster's upgrade is finalized,
// the header is still ignored and only counted in a metric, so that upgrading does not break clients that send it.
func (s *Server) optionalKeys(header string) (available bool, e *errs.Error) {
	e = s.env.NeedKeys(header)
	if _, cluster := s.backend.(request.Leveled); cluster && e != nil && e.Code == errs.Unsupported {
		s.unknown.note(header)
		return false, nil
	}
	return e == nil, e
}

// checkKey rejects a message with a message key if the backend does not support keys. Until the cluster's upgrade is finalized, it removes
// a concurrency key from the message instead, and reports that.
func (s *Server) checkKey(m *proto.NewMessage) (dropped bool, e *errs.Error) {
	// Header parsing appends the message key and the concurrency key last, so only the last header needs checking.
	endsWith := func(name string) bool { return len(m.Headers) > 0 && m.Headers[len(m.Headers)-1].Name == name }
	if endsWith(proto.HeaderConcurrencyKey) {
		if available, e := s.optionalKeys(wire.HeaderConcurrencyKey); available || e != nil {
			return false, e
		}
		m.Headers, dropped = m.Headers[:len(m.Headers)-1], true
	}
	if endsWith(proto.HeaderKey) {
		e = s.env.NeedKeys(wire.HeaderKey)
	}
	return dropped, e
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
