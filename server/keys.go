package server

import (
	"cmp"
	"slices"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/latin1"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// wantKeys is needKeys for a header that the last release ignored. So does a cluster until it is finalized, or an upgrade would
// break the clients that send it. It is counted and logged like an unknown one.
func (s *Server) wantKeys(header string) (available bool, e *errs.Error) {
	e = s.env.NeedKeys(header)
	if _, cluster := s.backend.(request.Leveled); cluster && e != nil && e.Code == errs.Unsupported {
		s.unknown.note(header)
		return false, nil
	}
	return e == nil, e
}

// checkKey refuses a message whose key the backend cannot honour. Before the cluster is finalized, it drops a concurrency key.
func (s *Server) checkKey(m *engine.NewMessage) (dropped bool, e *errs.Error) {
	// messageHead puts the keys last.
	endsWith := func(name string) bool { return len(m.Headers) > 0 && m.Headers[len(m.Headers)-1].Name == name }
	if endsWith(engine.HeaderConcurrencyKey) {
		if available, e := s.wantKeys(wire.HeaderConcurrencyKey); available || e != nil {
			return false, e
		}
		m.Headers, dropped = m.Headers[:len(m.Headers)-1], true
	}
	if endsWith(engine.HeaderKey) {
		e = s.env.NeedKeys(wire.HeaderKey)
	}
	return dropped, e
}

// setKey takes the value of wire.HeaderKey or wire.HeaderConcurrencyKey.
func (p *messageHead) setKey(name, value string) *errs.Error {
	if len(value) == 0 || len(value) > limits.MessageKeyBytesMax || !request.ValidValue(value) {
		return errs.New(errs.InvalidHeader, "%s must have 1 to %d bytes and no control characters", name, limits.MessageKeyBytesMax)
	}
	if value = canonicalKey(value, limits.MessageKeyBytesMax); name == wire.HeaderKey {
		p.key = value
	} else {
		p.concurrencyKey = value
	}
	return nil
}

// canonicalKey returns a key as UTF-8, because @vercel/queue encodes the same key as Latin-1 in a send and as UTF-8 in a batch. A
// key that would outgrow its limit stays as it is: its UTF-8 form is never accepted.
func canonicalKey(key string, bytesMax int) string {
	if text := latin1.ToUTF8(key); len(text) <= bytesMax {
		return text
	}
	return key
}

// keepKey stores the key among the message's headers, where the engine and consumers find it.
func (p *messageHead) keepKey() (e *errs.Error) {
	if p.key != "" && p.concurrencyKey != "" && p.key != p.concurrencyKey {
		return errs.New(errs.InvalidHeader, "a message has one key, but %s and %s differ", wire.HeaderKey, wire.HeaderConcurrencyKey)
	}
	if p.key != "" {
		e = p.keep(engine.HeaderKey, p.key)
	}
	if e == nil && p.concurrencyKey != "" {
		e = p.keep(engine.HeaderConcurrencyKey, p.concurrencyKey)
	}
	return e
}

// keysListed is the length of each list of listKeys.
const keysListed = 20

// listKeys answers GET /v1/topics/{topic}/groups/{group}/keys.
func (x *exchange) listKeys() {
	if e := x.NeedKeys("the list of a group's keys"); e != nil {
		x.fail(e)
		return
	}
	answer, e := x.QueryInSlot(engine.Query{Kind: engine.QueryGroupKeys, Topic: x.Topic, Group: x.Group, Max: keysListed})
	sealer, noSealer := x.Sealer()
	if e = cmp.Or(e, noSealer); e != nil {
		x.fail(e)
		return
	}
	list := func(least engine.KeyState) []wire.GroupKey {
		out := []wire.GroupKey{}
		for _, k := range answer.Keys {
			if k.State >= least && len(out) < keysListed {
				out = append(out, wire.GroupKey{Key: k.Key, State: k.State.String(), Ready: k.Ready, Inflight: k.Inflight, Returned: k.Waiting,
					MessageID: sealer.MessageID(k.ID), OldestAt: request.FormatTime(k.PublishedAt), DeliveryCount: k.Count, NextAt: request.FormatTime(k.NextAt), LastError: k.Error})
			}
		}
		return out
	}
	out := wire.GroupKeys{Total: answer.Next}
	slices.SortStableFunc(answer.Keys, func(a, b engine.GroupKey) int {
		return cmp.Compare(b.Ready+b.Inflight+b.Waiting, a.Ready+a.Inflight+a.Waiting)
	})
	out.Busiest = list(engine.KeyActive)
	slices.SortStableFunc(answer.Keys, func(a, b engine.GroupKey) int { return cmp.Compare(b.State, a.State) })
	out.Blocked = list(engine.KeyLimited)
	x.WriteOK(out)
}
