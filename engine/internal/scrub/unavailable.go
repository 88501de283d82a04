package scrub

import (
	"errors"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/storage/block"
)

// cursor returns a group's cursor, and whether the topic has messages from there on.
func (s *Store) cursor(topic, group string) (offset uint64, unread bool) {
	s.Shard.Store.Mu.RLock()
	defer s.Shard.Store.Mu.RUnlock()
	g, _ := s.Shard.Groups.Find(topic, group)
	if g == nil {
		return 0, false
	}
	return g.Cursors.Next(), g.Cursors.Next() < g.Topic.Next()
}

// HasUnread implements integrity.ReadGuard.
func (s *Store) HasUnread(topic, group string) bool {
	_, unread := s.cursor(topic, group)
	return unread
}

// UnavailableRun implements integrity.ReadGuard. The messages are of one deployment, since a receive
// may select one.
func (s *Store) UnavailableRun(topic, group string, failed uint64, more func(uint64) bool) (from, to uint64) {
	from = failed + 1
	if cursor, unread := s.cursor(topic, group); unread {
		from = max(from, cursor)
	}
	to = from
	_ = s.reading(nil, func() error { // an error only ends the run
		for deployment := uint64(0); more(to - from); {
			b, err := s.blockFor(topic, to)
			if b == nil || b.Base > to || !errors.Is(s.Shard.Topics.CheckPayload(b.Topic, b.Base), integrity.ErrUnavailable) {
				return err
			}
			if to == from {
				deployment = b.Dep(uint32(to - b.Base))
			}
			for ; to < b.End() && more(to-from); to++ {
				if b.Dep(uint32(to-b.Base)) != deployment {
					return nil
				}
			}
		}
		return nil
	})
	return from, to
}

func (s *Store) blockFor(topic string, offset uint64) (*block.Block, error) {
	s.Shard.Store.Mu.RLock()
	defer s.Shard.Store.Mu.RUnlock()
	t := s.Shard.Topics.ByName[topic]
	if t == nil {
		return nil, nil
	}
	return s.Shard.Topics.BlockFor(t, offset)
}
