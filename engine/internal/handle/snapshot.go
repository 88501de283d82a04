package handle

import (
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/checkpoint"
	"tercet.dev/tercet/engine/proto"
)

// ExportRows calls checkpoint.ExportRows.
func (h *Handle) ExportRows() (*checkpoint.Export, error) { return checkpoint.ExportRows(h.Shard) }

// SupplyPayloads calls checkpoint.SupplyPayloads. Damage that it meets is marked for repair.
func (h *Handle) SupplyPayloads(request []byte) ([]byte, error) {
	return checkpoint.SupplyPayloads(h.Shard, request, h.ReadPayload)
}

// SupplyRows calls checkpoint.SupplyRows.
func (h *Handle) SupplyRows(request []byte) ([]byte, error) {
	return checkpoint.SupplyRows(h.Shard, request)
}

// CommitRows calls checkpoint.CommitRows.
func (*Handle) CommitRows(in *checkpoint.Install, m proto.Meta, sources integrity.Sources) (integrity.Transfer, error) {
	return checkpoint.CommitRows(in, m, sources)
}
