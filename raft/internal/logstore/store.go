package logstore

import (
	"errors"
	"fmt"
	"sort"
	"sync"

	hclog "github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/wal"
)

// ErrGap is returned by Reconcile if the log begins above the state.
var ErrGap = errors.New("the entries between the state and the log are missing")

// WAL is the part of the write-ahead log that a Store needs. *wal.WAL implements it.
type WAL interface {
	// Written returns the position after everything appended so far.
	Written() wal.LSN
	// Durable returns the position up to which everything is on disk.
	Durable() wal.LSN
	// WaitDurable waits until everything before lsn is on disk.
	WaitDurable(lsn wal.LSN, cancel <-chan struct{}) error
}

// Options configure a Store.
type Options struct {
	// WAL is the write-ahead log, and Shard is this Raft group's log in it.
	WAL   WAL
	Shard *wal.Shard
	// Base is the cluster configuration as of the checkpoint or snapshot that precedes the log's first entry. BaseIndex is the index of
	// that configuration's entry, or zero if there is none.
	Base      hraft.Configuration
	BaseIndex uint64
	// Applied, if not zero, is the index of the checkpoint that the log follows. No configuration entry lies between BaseIndex and that
	// index, so Open does not scan those entries. The caller must still call Reconcile.
	Applied uint64
	// OnConfiguration, if set, is called with the latest configuration whenever it changes: when a configuration entry is stored or
	// truncated, and once by Open if there is one. It runs before Raft acts on the configuration, so the transport can update its peer
	// table in time. It is called on Raft's main goroutine and must not block.
	OnConfiguration func(index uint64, c hraft.Configuration)
	// OnTerm, if not nil, is called when raft has durably entered a term, before raft acts in it.
	OnTerm func(term uint64)
	// OnDurable, if not nil, is called after Durable has advanced, from one goroutine of the store.
	OnDurable func()
	// RetainFrom, if set, returns the lowest index that must stay in the log even if a snapshot covers it, because a node is catching up
	// from there. A prefix deletion stops below it.
	RetainFrom func() uint64
	// Logger is the parent of the store's logger.
	Logger hclog.Logger
}

// Store adapts one shard's log to hashicorp/raft. It is safe for concurrent use.
type Store struct {
	o   Options
	log hclog.Logger

	stop chan struct{}
	done chan struct{}

	mu struct {
		sync.Mutex
		// pending lists the appends that may not be durable yet, in increasing order of index and position.
		pending []mark
		// durable is the newest index known to be on disk together with all before it.
		durable uint64
		grown   chan struct{} // capacity 1; signalled when pending gains an item
		// base is the configuration of the checkpoint that the log follows. configs lists the configurations in the log, oldest first.
		base    configuration
		configs []configuration
		scratch []wal.Entry
	}

	stable struct {
		sync.Mutex
		// held is the term of a vote, buffered until Raft sets the vote's candidate, so that both are written as one record.
		held   uint64
		isHeld bool
	}
}

// mark pairs a log index with a WAL position: all entries up to index are durable once the WAL is durable up to lsn.
type mark struct {
	index uint64
	lsn   wal.LSN
}

type configuration struct {
	index  uint64
	config hraft.Configuration
}

// Open creates a Store for a recovered shard. It scans the entries above BaseIndex and Applied for configurations.
func Open(o Options) (*Store, error) {
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
	s := &Store{o: o, log: o.Logger.Named("logstore"), stop: make(chan struct{}), done: make(chan struct{})}
	s.mu.grown = make(chan struct{}, 1)
	s.mu.base = configuration{o.BaseIndex, o.Base}
	first, last := o.Shard.Range()
	s.mu.durable = last // a freshly opened WAL holds only durable entries
	for i := max(first, o.BaseIndex+1, o.Applied+1); i <= last && first > 0; i++ {
		var e wal.Entry
		if err := o.Shard.Get(i, &e); err != nil {
			return nil, fmt.Errorf("read entry %d: %w", i, err)
		}
		if hraft.LogType(e.Type) == hraft.LogConfiguration {
			c, err := decodeConfiguration(e.Index, e.Data)
			if err != nil {
				return nil, err
			}
			s.mu.configs = append(s.mu.configs, c)
		}
	}
	if c := s.latest(); len(c.config.Servers) > 0 && o.OnConfiguration != nil {
		o.OnConfiguration(c.index, c.config)
	}
	go s.follow()
	return s, nil
}

// Close ends the store's goroutine. It leaves the WAL open. Raft must have stopped.
func (s *Store) Close() error {
	select {
	case <-s.stop:
	default:
		close(s.stop)
	}
	<-s.done
	return nil
}

// decodeConfiguration turns the library's panic over a malformed entry into an error.
func decodeConfiguration(index uint64, data []byte) (c configuration, err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("configuration in entry %d: %v", index, r)
		}
	}()
	return configuration{index, hraft.DecodeConfiguration(data)}, nil
}

// FirstIndex implements hraft.LogStore.
func (s *Store) FirstIndex() (uint64, error) { return s.o.Shard.First(), nil }

// LastIndex implements hraft.LogStore.
func (s *Store) LastIndex() (uint64, error) { return s.o.Shard.Last(), nil }

// IsMonotonic implements hraft.MonotonicLogStore: the log has no gaps, so after an installed snapshot raft removes the whole log.
func (s *Store) IsMonotonic() bool { return true }

// GetLog implements hraft.LogStore. It also returns entries that are not durable yet: otherwise raft would take an
// entry that is still in the buffer for one that was compacted, and send a snapshot.
func (s *Store) GetLog(index uint64, l *hraft.Log) error {
	var e wal.Entry
	if err := s.o.Shard.Get(index, &e); err != nil {
		if errors.Is(err, wal.ErrNotFound) {
			return hraft.ErrLogNotFound
		}
		return err
	}
	l.Index, l.Term, l.Type, l.AppendedAt = e.Index, e.Term, hraft.LogType(e.Type), e.AppendedAt
	l.Data, l.Extensions = e.Data, e.Extensions
	return nil
}

// StoreLog implements hraft.LogStore.
func (s *Store) StoreLog(l *hraft.Log) error { return s.StoreLogs([]*hraft.Log{l}) }

// StoreLogs implements hraft.LogStore. The entries are readable when it returns. It waits for the fsync only if one of them is a
// configuration, or if the latest configuration has a single voter or is unknown. In those cases Raft could commit on this node's copy
// alone, without any follower response that the transport could delay until this node's fsync (decision 3a).
func (s *Store) StoreLogs(logs []*hraft.Log) error {
	if len(logs) == 0 {
		return nil
	}
	var changed []configuration
	for _, l := range logs {
		if l.Type == hraft.LogConfiguration {
			c, err := decodeConfiguration(l.Index, l.Data)
			if err != nil {
				return err
			}
			changed = append(changed, c)
		}
	}
	s.mu.Lock()
	entries := s.mu.scratch[:0]
	for _, l := range logs {
		entries = append(entries, wal.Entry{Index: l.Index, Term: l.Term, Type: uint8(l.Type), AppendedAt: l.AppendedAt,
			Data: l.Data, Extensions: l.Extensions})
	}
	lsn, err := s.o.Shard.Append(entries)
	clear(entries)
	s.mu.scratch = entries[:0]
	if err != nil {
		s.mu.Unlock()
		return err
	}
	s.mu.configs = append(s.mu.configs, changed...)
	wait := len(changed) > 0 || soleVoter(s.latest().config)
	s.pushLocked(logs[len(logs)-1].Index, lsn)
	s.mu.Unlock()
	if wait {
		if err := s.o.WAL.WaitDurable(lsn, nil); err != nil {
			return err
		}
	}
	if n := len(changed); n > 0 && s.o.OnConfiguration != nil {
		s.o.OnConfiguration(changed[n-1].index, changed[n-1].config)
	}
	return nil
}

// soleVoter reports whether a commit needs no follower's response. It also returns true for an unknown configuration, which has no voters.
func soleVoter(c hraft.Configuration) bool {
	voters := 0
	for _, server := range c.Servers {
		if server.Suffrage == hraft.Voter {
			voters++
		}
	}
	return voters <= 1
}

// latest returns the newest configuration. s.mu is held.
func (s *Store) latest() configuration {
	if n := len(s.mu.configs); n > 0 {
		return s.mu.configs[n-1]
	}
	return s.mu.base
}

// pushLocked records an append that is not yet durable. s.mu is held.
func (s *Store) pushLocked(index uint64, lsn wal.LSN) {
	s.mu.pending = append(s.mu.pending, mark{index, lsn})
	syncutil.Signal(s.mu.grown)
}

// DeleteRange implements hraft.LogStore. Raft deletes a suffix that conflicts with the leader, a prefix that a snapshot covers, or
// everything after installing a snapshot. A range that includes the last index is always deleted; part of a shorter prefix may be kept
// for lagging nodes (Options.RetainFrom).
func (s *Store) DeleteRange(from, through uint64) error {
	s.mu.Lock()
	before := s.latest()
	err := s.deleteLocked(from, through)
	after := s.latest()
	s.mu.Unlock()
	if err == nil && before.index != after.index && s.o.OnConfiguration != nil {
		s.o.OnConfiguration(after.index, after.config)
	}
	return err
}

func (s *Store) deleteLocked(from, through uint64) error {
	first, last := s.o.Shard.Range()
	switch {
	case first == 0 || from > last || through < first || from > through:
		return nil
	case from <= first && through >= last:
		if _, err := s.o.Shard.Reset(through + 1); err != nil {
			return err
		}
		s.cutLocked(first)
		s.mu.durable = 0
		return nil
	case through >= last:
		if _, err := s.o.Shard.TruncateSuffix(from); err != nil {
			return err
		}
		s.cutLocked(from)
		return nil
	case from <= first:
		if s.o.RetainFrom != nil {
			if retain := s.o.RetainFrom(); retain <= through {
				if retain <= first {
					return nil
				}
				through = retain - 1
			}
		}
		// The newest cluster configuration among the deleted entries becomes the base configuration, which applies before the log's first
		// entry.
		if n := sort.Search(len(s.mu.configs), func(i int) bool { return s.mu.configs[i].index > through }); n > 0 {
			s.mu.base = s.mu.configs[n-1]
			s.mu.configs = append([]configuration(nil), s.mu.configs[n:]...)
		}
		return s.o.Shard.TruncatePrefix(through)
	default:
		return fmt.Errorf("cannot delete %d to %d from the middle of a log from %d to %d", from, through, first, last)
	}
}

// cutLocked forgets the unsynced appends and the cluster configurations of the entries at or above the index from. s.mu is held.
func (s *Store) cutLocked(from uint64) {
	for i := range s.mu.pending {
		if s.mu.pending[i].index >= from {
			// The truncation splits this unsynced append. Keep tracking the durability of its entries below from.
			if i == 0 && s.mu.durable < from-1 || i > 0 && s.mu.pending[i-1].index < from-1 {
				s.mu.pending[i].index = from - 1
				i++
			}
			s.mu.pending = s.mu.pending[:i]
			break
		}
	}
	s.mu.durable = min(s.mu.durable, from-1)
	n := sort.Search(len(s.mu.configs), func(i int) bool { return s.mu.configs[i].index >= from })
	s.mu.configs = s.mu.configs[:n:n]
}

// SetBase records the configuration of an installed snapshot and the index of its entry. The state machine's Restore calls it. Raft
// deletes the whole log next, so the configurations in the log are discarded.
func (s *Store) SetBase(index uint64, c hraft.Configuration) {
	s.mu.Lock()
	s.mu.base, s.mu.configs = configuration{index, c}, nil
	s.mu.Unlock()
	if s.o.OnConfiguration != nil {
		s.o.OnConfiguration(index, c)
	}
}

// Configuration returns the latest configuration, committed or not, and the index of its entry (0 if there is none). If the log holds no
// configuration, it returns that of the checkpoint or snapshot before the log.
func (s *Store) Configuration() (uint64, hraft.Configuration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.latest()
	return c.index, c.config.Clone()
}

// Position returns the WAL position that must be durable before this node may claim to hold the log up to index. That is the end of
// the append that wrote the entry, or 0 if the entry is already durable.
func (s *Store) Position(index uint64) wal.LSN {
	s.mu.Lock()
	defer s.mu.Unlock()
	if index <= s.mu.durable {
		return 0
	}
	i := sort.Search(len(s.mu.pending), func(i int) bool { return s.mu.pending[i].index >= index })
	if i < len(s.mu.pending) {
		return s.mu.pending[i].lsn
	}
	// The entry is not in the log, because it was truncated or a snapshot covers it, so wait for everything written so far.
	return s.o.WAL.Written()
}

// Durable returns the newest index that is on disk together with everything before it.
func (s *Store) Durable() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.durable
}

// WaitDurable waits until the log up to index is on this node's disk. The state machine calls it before applying, so that the applied
// state is never ahead of the log after a crash.
func (s *Store) WaitDurable(index uint64, cancel <-chan struct{}) error {
	lsn := s.Position(index)
	if lsn == 0 {
		return nil
	}
	return s.o.WAL.WaitDurable(lsn, cancel)
}

// follow advances the durable index as the WAL syncs, until the store is closed.
func (s *Store) follow() {
	defer close(s.done)
	for {
		s.mu.Lock()
		var head wal.LSN
		if len(s.mu.pending) > 0 {
			head = s.mu.pending[0].lsn
		}
		s.mu.Unlock()
		if head == 0 {
			select {
			case <-s.mu.grown:
				continue
			case <-s.stop:
				return
			}
		}
		if err := s.o.WAL.WaitDurable(head, s.stop); err != nil {
			// The store or the WAL is closed, or the WAL has failed, which stops the node. Nothing more will become durable.
			return
		}
		durable := s.o.WAL.Durable()
		s.mu.Lock()
		n, advanced := 0, false
		for n < len(s.mu.pending) && s.mu.pending[n].lsn <= durable {
			if s.mu.pending[n].index > s.mu.durable {
				s.mu.durable = s.mu.pending[n].index
				advanced = true
			}
			n++
		}
		s.mu.pending = append(s.mu.pending[:0], s.mu.pending[n:]...)
		s.mu.Unlock()
		if advanced && s.o.OnDurable != nil {
			s.o.OnDurable()
		}
	}
}

// StageCommit records that the entries up to index are committed. The WAL writes the index with its next batch, without an extra
// fsync. The state machine calls it after applying.
func (s *Store) StageCommit(index uint64) { s.o.Shard.StageCommit(index) }

// ReplayCommitted calls fn, in order, for every entry of any type above applied that is known to be committed. It is called before
// Raft starts, with the index of the engine's checkpoint. Raft may deliver the same entries again, and the engine skips them. It
// returns the last index replayed, or applied if there was none.
//
// The log's Data must not be modified and may be kept.
func (s *Store) ReplayCommitted(applied uint64, fn func(l *hraft.Log) error) (uint64, error) {
	first, last := s.o.Shard.Range()
	through := min(s.o.Shard.Committed(), last)
	if through <= applied {
		return applied, nil
	}
	if first > applied+1 {
		return applied, fmt.Errorf("the state ends at entry %d and the log begins at %d: the entries between are missing; replace this node", applied, first)
	}
	for i := applied + 1; i <= through; i++ {
		l := new(hraft.Log)
		if err := s.GetLog(i, l); err != nil {
			return i - 1, fmt.Errorf("replay entry %d: %w", i, err)
		}
		if err := fn(l); err != nil {
			return i - 1, fmt.Errorf("replay entry %d: %w", i, err)
		}
	}
	return through, nil
}

// Reconcile checks the log against the snapshot's index and term at start, and reports whether it dropped the log. A log that ends
// below the snapshot, or has another term at its index, was left by a crash during an install and is dropped (decision 2). A log that
// begins above the snapshot has lost entries, which is an error.
func (s *Store) Reconcile(index, term uint64) (reset bool, err error) {
	first, last := s.o.Shard.Range()
	switch {
	case first == 0:
		return false, nil
	case first > index+1:
		return false, fmt.Errorf("the state ends at entry %d and the log begins at %d: %w", index, first, ErrGap)
	case index == 0:
		return false, nil
	case last >= index:
		if first == index+1 {
			return false, nil
		}
		var e wal.Entry
		if err := s.o.Shard.Get(index, &e); err != nil {
			return false, fmt.Errorf("read entry %d: %w", index, err)
		}
		if e.Term == term {
			return false, nil
		}
	}
	s.log.Warn("dropping the log: it does not match the installed snapshot", "log_first", first, "log_last", last,
		"state_index", index, "state_term", term)
	s.mu.Lock()
	lsn, err := s.o.Shard.Reset(index + 1)
	if err == nil {
		s.cutLocked(first)
		s.mu.durable = 0
	}
	s.mu.Unlock()
	if err != nil {
		return false, err
	}
	return true, s.o.WAL.WaitDurable(lsn, nil)
}
