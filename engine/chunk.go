package engine

import "tercet.dev/tercet/internal/feature"

// setLevel changes the feature level and migrates every group's unacknowledged messages to that level's chunk size. The next
// checkpoint writes the new rows and the level in one batch. The limits of level 2 bound the work.
func (sh *shardState) setLevel(level uint32) {
	for _, g := range sh.Groups.All {
		if g != nil {
			sh.Groups.Fold(g) // leases that have already ended are handled by the old level's rules
		}
	}
	migrates := sh.Level < feature.Level3 && level >= feature.Level3
	accounts := sh.Level < feature.Level4 && level >= feature.Level4
	if sh.Level = level; migrates {
		sh.Keyspace.MigrateKeys()
	}
	sh.NoteWall(sh.Stamp.Cluster)
	for _, g := range sh.Groups.All {
		if g != nil && g.Shift != sh.Groups.ChunkShift() {
			sh.DirtyBytes.Add(int64(24 * g.Live))
			g.Rechunk(sh.Groups.ChunkShift())
		}
		if g != nil && accounts {
			g.Override.Merged = true
			sh.Groups.Audit(g).ResetLedger()
		}
	}
}
