package scrub

import "tercet.dev/tercet/internal/contract/integrity"

var _ integrity.Chained = (*Store)(nil)

// Chain implements integrity.Chained.
func (s *Store) Chain() (index, term, chain uint64) {
	sh := s.Shard
	sh.Store.Mu.RLock()
	defer sh.Store.Mu.RUnlock()
	if sh.Store.Err() != nil {
		return 0, 0, 0 // an entry may be half applied
	}
	return sh.Store.Index, sh.Store.Term, sh.Store.Chain
}
