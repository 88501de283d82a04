package shard

import (
	"bytes"

	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/seal"
)

// Route describes the seal command that wraps the running command. It is zero for a command that is not wrapped.
type Route struct {
	Topic []byte
	Epoch uint64
	// First is set by seal.PublishFirst.
	First bool
}

// CheckRoute returns errs.Moved if the running publish was routed by an epoch below that of the topic's seal, and errs.BadRequest if it
// was routed for another topic.
func (sh *Shard) CheckRoute(name []byte) errs.Code {
	if sh.Route.Topic != nil && !bytes.Equal(sh.Route.Topic, name) {
		return errs.BadRequest
	}
	if s, _ := sh.Documents.Seal(name); sh.Route.Epoch < s.Epoch || s.Mode >= seal.Fenced {
		return errs.Moved
	}
	return errs.OK
}

// RefusesDuplicates reports whether a topic's seal refuses duplicates too, because their originals may be about
// to be purged.
func (sh *Shard) RefusesDuplicates(name []byte) bool {
	s, _ := sh.Documents.Seal(name)
	return s.Mode >= seal.Fenced
}

// CheckManage returns errs.Moved if the topic is sealed and the running management command is not wrapped.
func (sh *Shard) CheckManage(name string) errs.Code {
	if sh.Documents.Sealed(name) && sh.Route.Topic == nil {
		return errs.Moved
	}
	return errs.OK
}

// inferUsage returns the usage of a topic that predates feature level 4. It reads no payload, because Apply could not survive a damaged
// one.
func inferUsage(t *topic.Topic, now int64) (u topic.Usage) {
	forever := t.TopExpiry == order.Never // only XADD adds messages without a retention
	u.Streamed = forever || t.ExpireAt != 0 || t.Rewound || t.MaxDeleted != proto.StreamID{}
	for _, g := range group.Of(t).ByInc {
		u.Streamed = u.Streamed || g.Valkey || len(g.Consumers) > 0
	}
	if t.Published > 0 {
		u.KeyedUntil = now + max(limits.RetentionMax, t.Settings.RetentionMax).Milliseconds()
		if !forever {
			u.KeyedUntil = max(u.KeyedUntil, t.TopExpiry)
		}
		u.IdempotentUntil = u.KeyedUntil
	}
	return u
}
