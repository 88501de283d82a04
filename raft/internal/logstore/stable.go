package logstore

import (
	"encoding/binary"
	"fmt"

	"tercet.dev/tercet/wal"
)

// The stable store keys that hashicorp/raft uses, unchanged since its first release.
const (
	raftTerm     = "CurrentTerm"
	raftVoteTerm = "LastVoteTerm"
	raftVoteCand = "LastVoteCand"
)

// The keys of the shard's stable values that belong to this package.
const (
	keyTerm   = "raft.term"
	keyVote   = "raft.vote" // value: term u64, then the candidate
	keyPrefix = "raft.kv."  // prefix for any other key that Raft stores
)

// HasTerm reports whether Raft has ever saved a term in a shard.
func HasTerm(s *wal.Shard) bool { return s.Stable(keyTerm) != nil }

// SetUint64 implements hraft.StableStore. It returns when the value is durable, except that a vote's term is buffered until Raft sets the
// vote's candidate, so that both form one record (decision 4). Otherwise a crash between Raft's two calls would pair the new term with the
// old candidate, and Raft would treat that candidate's request as a repeat and grant it without comparing logs.
func (s *Store) SetUint64(key []byte, v uint64) error {
	s.stable.Lock()
	defer s.stable.Unlock()
	switch string(key) {
	case raftVoteTerm:
		s.stable.held, s.stable.isHeld = v, true
		return nil
	case raftTerm:
		// Raft rewrites its term at every start, so skip an unchanged one. Writers hold the lock until their fsync ends, so the value read
		// here is durable.
		switch have, err := s.uint64(keyTerm); {
		case err != nil:
			return err
		case v < have:
			return fmt.Errorf("the term cannot go back from %d to %d", have, v)
		case v == have && v != 0:
			return nil
		}
		if err := s.o.Shard.SetStable(keyTerm, binary.LittleEndian.AppendUint64(nil, v)); err != nil {
			return err
		}
		if s.o.OnTerm != nil {
			s.o.OnTerm(v)
		}
		return nil
	default:
		return s.o.Shard.SetStable(keyPrefix+string(key), binary.LittleEndian.AppendUint64(nil, v))
	}
}

// GetUint64 implements hraft.StableStore. For a vote's term it returns the durable value, never a buffered one, because the term must
// match the candidate that Raft reads with it.
func (s *Store) GetUint64(key []byte) (uint64, error) {
	switch string(key) {
	case raftVoteTerm:
		term, _, err := s.vote()
		return term, err
	case raftTerm:
		return s.uint64(keyTerm)
	default:
		return s.uint64(keyPrefix + string(key))
	}
}

// Set implements hraft.StableStore. It returns when the value is durable.
func (s *Store) Set(key, val []byte) error {
	s.stable.Lock()
	defer s.stable.Unlock()
	if string(key) != raftVoteCand {
		return s.o.Shard.SetStable(keyPrefix+string(key), append([]byte{}, val...))
	}
	term := s.stable.held
	if !s.stable.isHeld {
		var err error
		if term, _, err = s.vote(); err != nil {
			return err
		}
	}
	b := binary.LittleEndian.AppendUint64(make([]byte, 0, 8+len(val)), term)
	if err := s.o.Shard.SetStable(keyVote, append(b, val...)); err != nil {
		return err
	}
	s.stable.isHeld = false
	return nil
}

// Get implements hraft.StableStore: nil when there is no value.
func (s *Store) Get(key []byte) ([]byte, error) {
	if string(key) == raftVoteCand {
		_, candidate, err := s.vote()
		return candidate, err
	}
	return s.o.Shard.Stable(keyPrefix + string(key)), nil
}

func (s *Store) uint64(key string) (uint64, error) {
	b := s.o.Shard.Stable(key)
	switch len(b) {
	case 0:
		return 0, nil
	case 8:
		return binary.LittleEndian.Uint64(b), nil
	default:
		return 0, fmt.Errorf("stable value %s has %d bytes instead of 8", key, len(b))
	}
}

func (s *Store) vote() (term uint64, candidate []byte, err error) {
	b := s.o.Shard.Stable(keyVote)
	if b == nil {
		return 0, nil, nil
	}
	if len(b) < 8 {
		return 0, nil, fmt.Errorf("stable value %s has %d bytes", keyVote, len(b))
	}
	return binary.LittleEndian.Uint64(b), b[8:], nil
}
