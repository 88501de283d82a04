package engine

import "tercet.dev/tercet/engine/internal/store"

// parts lists the parts. Their order is part of the state hash, which replicas of different releases compare.
func (sh *shardState) parts() []store.StatePart {
	return []store.StatePart{sh.Sessions, sh.Documents, sh.Delays, sh.Uploads, sh.Dedup, sh.Keyspace}
}
