package engine

import (
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/checkpoint"
	"tercet.dev/tercet/engine/proto"
)

// The two ends of a snapshot's transfer. Package checkpoint documents them.
type (
	// Export is a copy of a checkpoint.
	Export = checkpoint.Export
	// ExportFile is a file of an Export.
	ExportFile = checkpoint.ExportFile
	// Install receives a snapshot.
	Install = checkpoint.Install
)

// Export copies the durable checkpoint, making one first if there is none. Close deletes the copy. Only one export exists at a time: a
// previous one that was left open is deleted, so that leaked exports cannot fill the disk.
func (e *Engine) Export() (*Export, error) {
	return checkpoint.ExportTo(e.shard, e.shard.Store.ExportDir(), false)
}

// ExportBackup makes a new checkpoint and exports it. The result can be open at the same time as one from Export.
func (e *Engine) ExportBackup() (*Export, error) {
	return checkpoint.ExportTo(e.shard, e.shard.Store.BackupDir(), true)
}

// BeginInstall creates an empty new store directory (a generation) to receive a snapshot. Only one install runs at a time: the remains of
// an earlier one are removed.
func (e *Engine) BeginInstall() (*Install, error) { return checkpoint.BeginInstall(e.shard) }

// ExportRows is Export without the packs.
func (e *Engine) ExportRows() (*Export, error) { return checkpoint.ExportRows(e.shard) }

// SupplyPayloads answers a receiver's request for payloads. Damage that it meets is marked for repair.
func (e *Engine) SupplyPayloads(request []byte) ([]byte, error) {
	return checkpoint.SupplyPayloads(e.shard, request, e.scrub.ReadPayload)
}

// SupplyRows answers a receiver's request for rows.
func (e *Engine) SupplyRows(request []byte) ([]byte, error) {
	return checkpoint.SupplyRows(e.shard, request)
}

// CommitRows completes the install of a snapshot without packs, whose payloads come from sources.
func (e *Engine) CommitRows(in *Install, m proto.Meta, sources integrity.Sources) (integrity.Transfer, error) {
	return checkpoint.CommitRows(in, m, sources)
}
