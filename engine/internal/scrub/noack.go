package scrub

import (
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/proto"
)

var _ integrity.ReadGuard = (*Store)(nil)

// WithAck implements integrity.ReadGuard.
func (s *Store) WithAck(cmd []byte) []byte {
	read := proto.NoAckRead(cmd)
	if read == nil {
		return nil
	}
	s.Shard.Store.Mu.RLock()
	defer s.Shard.Store.Mu.RUnlock()
	for _, p := range read.Streams {
		if t := s.Shard.Topics.ByName[p.Key]; t != nil && t.Settings.DropAcknowledged {
			read.NoAck = false
			return read.AppendTo(nil)
		}
	}
	return nil
}
