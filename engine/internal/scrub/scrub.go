package scrub

import (
	"errors"
	"maps"
	"slices"
	"sync/atomic"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/pack"
)

// Store implements integrity.Store.
type Store struct {
	Shard *shard.Shard
	// copies numbers the temporary copies of the database.
	copies atomic.Uint64
}

var _ integrity.Store = (*Store)(nil)

// errReplaced ends work on a generation that a snapshot has replaced.
var errReplaced = errors.New("engine: a snapshot replaced the store")

// reading calls read while the database stays open. If packs is not nil, the generation must still be the one that has those packs.
func (s *Store) reading(packs *pack.Set, read func() error) (err error) {
	sh := s.Shard
	sh.Store.DBMu.RLock()
	defer sh.Store.DBMu.RUnlock()
	if err := sh.Store.Err(); err != nil {
		return err
	}
	if packs != nil && packs != sh.Store.Packs {
		return errReplaced
	}
	defer sh.Store.RecoverCorruption(&err)
	return read()
}

// DamagedPacks implements integrity.Store.
func (s *Store) DamagedPacks() (list []integrity.DamagedPack) {
	sh := s.Shard
	sh.Store.DBMu.RLock()
	defer sh.Store.DBMu.RUnlock()
	damaged := sh.Store.Packs.Damage.Packs()
	for _, n := range slices.Sorted(maps.Keys(damaged)) {
		list = append(list, integrity.DamagedPack{Number: n, File: sh.Store.Packs.Path(n), Detail: damaged[n],
			Placeholder: damaged[n] == pack.PlaceholderDetail})
	}
	return list
}

// ScrubMarkers implements integrity.Store.
func (s *Store) ScrubMarkers(repair bool) ([]string, error) {
	s.Shard.Store.CheckpointMu.Lock()
	defer s.Shard.Store.CheckpointMu.Unlock()
	if err := s.Shard.Store.Err(); err != nil {
		return nil, err
	}
	return s.Shard.Store.CheckMarkers(repair)
}
