package scrub

import (
	"tercet.dev/tercet/engine/internal/checkpoint"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/contract/integrity"
)

// Package raft reaches these methods through Engine.Integrity, which keeps them out of the public
// API. integrity.Store cannot list them, because they use the engine's types.

// ExportRows calls checkpoint.ExportRows.
func (s *Store) ExportRows() (*checkpoint.Export, error) { return checkpoint.ExportRows(s.Shard) }

// SupplyPayloads calls checkpoint.SupplyPayloads. Damage that it meets is marked for repair.
func (s *Store) SupplyPayloads(request []byte) ([]byte, error) {
	return checkpoint.SupplyPayloads(s.Shard, request, s.ReadPayload)
}

// SupplyRows calls checkpoint.SupplyRows.
func (s *Store) SupplyRows(request []byte) ([]byte, error) {
	return checkpoint.SupplyRows(s.Shard, request)
}

// CommitRows calls checkpoint.CommitRows.
func (*Store) CommitRows(in *checkpoint.Install, m proto.Meta, sources integrity.Sources) (integrity.Transfer, error) {
	return checkpoint.CommitRows(in, m, sources)
}
