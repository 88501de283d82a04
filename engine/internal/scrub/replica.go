package scrub

import (
	"tercet.dev/tercet/engine/internal/keys"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/contract/keyread"
)

// Package raft reaches these methods through Engine.Integrity, which keeps them out of the public API.

var _ keyread.Store = (*Store)(nil)

// ReadKeys implements keyread.Store.
func (s *Store) ReadKeys(run *keyread.Run, now int64) int {
	s.Shard.Store.Mu.RLock()
	defer s.Shard.Store.Mu.RUnlock()
	return keys.ReadRun(s.Shard, run, now)
}

// DateOffset returns store.State.DateOffset.
func (s *Store) DateOffset() int64 {
	s.Shard.Store.Mu.RLock()
	defer s.Shard.Store.Mu.RUnlock()
	return s.Shard.Store.DateOffset
}

// SetDate returns a proto.SetDate.
func (*Store) SetDate(offset int64, outage bool) proto.Command {
	return &proto.SetDate{Offset: offset, Outage: outage}
}
