package scrub

import "tercet.dev/tercet/engine/internal/proto"

// Package raft reaches these methods through Engine.Integrity, which keeps them out of the public API.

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
