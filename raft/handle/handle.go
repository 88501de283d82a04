// Package handle gives a node typed access to the engine's operations that are not public API.
package handle

import (
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/kv/keyread"
	"tercet.dev/tercet/engine/proto"
)

// Engine lists the operations. engine/internal/handle implements them.
type Engine interface {
	integrity.Store
	integrity.ReadGuard
	Memory
	Snapshots
	Date
	Indexes

	// ReadKeys answers the first n commands of a run at a cluster time, under one lock.
	ReadKeys(run *keyread.Run, now int64) (n int)
	// DeliveryLimit returns how often a message that an encoded receive on these groups takes may be delivered, or 0 for no limit.
	DeliveryLimit(receive []byte, groups []proto.GroupRef) uint64
	// Loaded reports whether the deliveries and stream entries of a result all have their payloads. It takes no lock.
	Loaded([]proto.Delivery, *proto.StreamResult) bool
	// Chain returns the last applied entry and the rolling hash of all entries up to it, or zeros if the engine has stopped.
	Chain() (index, term, chain uint64)
	// Progress returns a count that rises while the store writes files or builds an index. It takes no lock.
	Progress() uint64
}

// Snapshots sends and installs snapshots without their packs.
type Snapshots interface {
	ExportRows() (*engine.Export, error)
	SupplyPayloads(request []byte) ([]byte, error)
	SupplyRows(request []byte) ([]byte, error)
	CommitRows(in *engine.Install, m proto.Meta, sources integrity.Sources) (integrity.Transfer, error)
}

// Of returns the handle of an engine. Engine.Integrity cannot declare this type, because every method of its result is public API.
func Of(e *engine.Engine) Engine { return e.Integrity().(Engine) }
