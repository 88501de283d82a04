package shard

import (
	"bytes"

	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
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
