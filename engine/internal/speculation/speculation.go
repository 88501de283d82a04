package speculation

import (
	"cmp"
	"errors"
	"math/rand/v2"
	"sync/atomic"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/kv/keyevent"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/errs"
)

// Speculation runs commands against the applied state at a fixed time, keeps their writes private, and records what they read and write. It
// holds the engine's lock for one row or one stream command at a time. If an entry changes a key that it has read, its next read fails, so
// commands never see an inconsistent state.
//
// It is the part of a Transaction that a script sees. It is not safe for concurrent use, and an engine has at most one.
type Speculation struct {
	host *Host
	sh   *shard.Shard
	now  proto.Stamp
	// events is the setting of keyspace notifications at the start. A change of it is a conflict.
	events keyevent.Flags
	// overlay is the keyspace that commands run on: the applied state plus this speculation's uncommitted writes.
	overlay kv.Keyspace
	txn     *Transaction
	scratch *scratch
	// grant covers the running command, and between commands the copies that the commit will make.
	grant budget.Grant
	// holding is set while the speculation holds the engine's lock for a whole command.
	holding bool
	closed  chan struct{}
	// canceled makes the next command fail with a conflict.
	canceled atomic.Bool

	// The engine's lock guards the following fields; the speculation's goroutine takes it for reading.
	//
	// keys maps each key that was read to whether it was also written. stale is set once a log entry has changed one of them.
	keys  map[string]bool
	stale atomic.Bool

	// hash is the keyspace's hash when the speculation began. listed is set once a command has depended on the set of all keys, for example
	// by listing or counting them.
	hash        uint64
	listed      bool
	streamState speculatedStreams
	changes     int
	pop         lastPop

	// err, once set, ends the speculation.
	err error
}

var (
	errConflict   = errors.New("a key changed during the speculation")
	errRolledBack = errors.New("the speculation was rolled back")
)

// lock takes the engine's lock and returns the applied rows. If anything that was read has changed, it ends the speculation and returns an
// error without the lock.
func (s *Speculation) lock() (kv.RowReader, error) {
	s.lockAlways()
	switch sh := s.sh; {
	case s.err != nil:
	case sh.Store.Err() != nil:
		s.err = sh.Store.Err()
	case s.outdated():
		s.err = errConflict
	default:
		return sh.Keyspace.Rows, nil
	}
	s.unlock()
	return nil, s.err
}

func (s *Speculation) outdated() bool {
	return s.stale.Load() || s.listed && s.sh.Keyspace.Rows.Hash != s.hash || s.events != s.sh.Documents.KeyEvents()
}

func (s *Speculation) lockAlways() {
	if !s.holding {
		s.sh.Store.Mu.RLock()
	}
}

func (s *Speculation) unlock() {
	if !s.holding {
		s.sh.Store.Mu.RUnlock()
	}
}

// Close ends the speculation. The replies of its commands are valid until then.
func (s *Speculation) Close() {
	s.host.open.CompareAndSwap(s, nil)
	if f := s.streamState.fork; f != nil && len(f.groups) > 0 {
		s.sh.Store.Mu.RLock()
		f.release()
		s.sh.Store.Mu.RUnlock()
	}
	s.grant.Release()
	close(s.closed)
	s.host.returnScratch(s.scratch)
}

// Now returns the time at which the commands run.
func (s *Speculation) Now() proto.Stamp {
	return proto.Stamp{Cluster: s.now.Cluster, Wall: s.overlay.Wall}
}

// Ended reports whether the speculation accepts no more commands. The current request can still be committed, unless Conflict is true.
func (s *Speculation) Ended() bool { return s.err != nil }

// Conflict reports whether the speculation ended because an entry changed what it had read.
func (s *Speculation) Conflict() bool { return errors.Is(s.err, errConflict) }

// Wrote reports whether the current request has written to a key or stream.
func (s *Speculation) Wrote() bool { return s.txn.wrote }

// Work returns the work, in the units of kv.Budget, that stream commands and large commands have done since Begin.
func (s *Speculation) Work() int { return s.txn.budget.Spent }

// Streams returns the streams that the speculation's commands have used, each with whether they have used its groups. The map grows until
// Close.
func (s *Speculation) Streams() map[string]bool { return s.streamState.names }

// StreamRemovals returns a number that rises when a command removes entries of a stream, or deletes, renames or expires one.
func (s *Speculation) StreamRemovals() int { return s.streamState.removals }

// Begin sets the point that Rollback returns to.
func (s *Speculation) Begin() {
	t := s.txn
	t.saved, t.budget.Spent, t.budget.Unchecked = t.transactionPoint, 0, 0
	t.delta.Save()
}

// Rollback removes the commands since Begin from the request's effects. Stream changes cannot be undone, so the speculation also ends.
func (s *Speculation) Rollback() {
	s.txn.transactionPoint = s.txn.saved
	s.txn.delta.Rollback()
	if s.err == nil {
		s.err = errRolledBack
	}
}

// Skip ends the current request without a commit, and discards its record of the keys read. Call it only if nothing has been written in
// this speculation.
func (s *Speculation) Skip() {
	s.sh.Store.Mu.RLock()
	defer s.sh.Store.Mu.RUnlock()
	clear(s.keys)
	s.pop = lastPop{}
	s.streamState.reset()
	s.hash, s.listed = s.sh.Keyspace.Rows.Hash, false
	s.stale.Store(false)
	s.scratch.rows.forget()
}

// locked runs one command under the engine's lock.
func (s *Speculation) locked(command func() error) (err error) {
	if _, err := s.lock(); err != nil {
		return err
	}
	held := s.holding
	s.holding = true
	defer func() {
		s.holding = held
		s.unlock()
		if s.err == nil {
			s.err = s.txn.checkMemory()
			err = cmp.Or(s.err, err)
		}
	}()
	return s.run(command)
}

// run runs one command. Internal errors and exceeded limits end the speculation; ordinary command errors do not.
func (s *Speculation) run(command func() error) (err error) {
	if s.err == nil && s.canceled.Load() {
		s.err = errConflict
	}
	if s.err != nil {
		return s.err
	}
	defer func() { err = cmp.Or(s.err, err) }()
	defer s.sh.Store.RecoverPageFault(&s.err)
	switch err = command(); {
	case s.err != nil:
	case errors.Is(err, integrity.ErrUnavailable):
		s.err = errs.New(errs.Overloaded, "a message is damaged and no intact copy is reachable; see tercet cluster scrub --status")
	case errs.CodeOf(err) == errs.Internal:
		s.err = integrity.ReadError(err) // nothing has been proposed
	default:
		s.err = s.txn.checkLimits()
	}
	return err
}

// read records that a command has read a key, so that a later change to it is a conflict.
func (s *Speculation) read(db int, key []byte) {
	if _, known := s.keys[string(key)]; known && db == 0 && !kv.Qualified(key) {
		return // fast path that avoids allocating the qualified name
	}
	name := kv.Qualify(db, key)
	if _, known := s.keys[name]; known {
		return
	}
	s.lockAlways()
	defer s.unlock()
	s.keys[name] = false
	if len(s.keys) > scratchKeys {
		s.scratch.keys = nil
	}
}

func (s *Speculation) changed(db int, key []byte, _ kv.Kind) {
	s.changes++
	s.txn.wrote = true
	if db != 0 || kv.Qualified(key) || !s.keys[string(key)] {
		s.lockAlways()
		defer s.unlock()
		s.keys[kv.Qualify(db, key)] = true
	}
}

// Unchanged reports whether the watched keys of a transaction still have their versions. The error
// is errs.Conflict if a missing key has been watched for too long to tell.
func (s *Speculation) Unchanged(watches []proto.Watch) (unchanged bool, err error) {
	if len(watches) == 0 {
		return true, nil
	}
	err = s.locked(func() error {
		for _, w := range watches {
			s.read(kv.Split([]byte(w.Key)))
			if s.keys[w.Key] {
				return nil
			}
		}
		code := s.sh.Keyspace.CheckWatches(watches, s.now.Cluster)
		unchanged = code == errs.OK
		if code == errs.Conflict {
			return errs.Of(code)
		}
		return nil
	})
	return unchanged, err
}

// Call runs a command of engine/kv. An error is an ordinary command error, unless Ended reports true.
func (s *Speculation) Call(db int, cmd *kv.Command, args [][]byte) (reply kv.Value, err error) {
	err = s.run(func() (err error) {
		if cmd.MinLevel() > s.overlay.Level {
			return errs.Of(errs.Unsupported)
		}
		if dependsOnAllKeys(cmd.Name) {
			if err := s.list(); err != nil {
				return err
			}
		}
		before := s.changes
		// A random seed is safe here: only the effects of a command such as SPOP are replicated, not the command itself.
		s.overlay.DB, s.overlay.Seed = db, rand.Uint64()
		if len(args) > 1 {
			s.readAhead(args[1])
		}
		reply, err = s.overlay.Run(cmd, args)
		if s.changes != before {
			s.pop.note(db, cmd, args, reply)
			s.txn.stores = s.txn.stores || cmd.Stores()
			s.txn.workload.Call(args)
		}
		return err
	})
	return reply, err
}

func dependsOnAllKeys(command string) bool {
	switch command {
	case "dbsize", "keys", "randomkey", "scan", "flushdb", "flushall":
		return true
	case kv.HoldPop, kv.HoldConfirm, kv.HoldReturn, kv.HoldForget: // their rows belong to no key, so only the hash of all rows guards them
		return true
	}
	return false
}

// list makes the speculation depend on all keys, so that any other write to a key conflicts with it.
func (s *Speculation) list() error {
	s.listed = true
	return s.locked(func() error { return nil })
}
