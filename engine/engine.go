package engine

import (
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/scrub"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/speculation"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// Types of the internal packages, which document them.
type (
	// Speculation runs a script against a private overlay of the applied state.
	Speculation = speculation.Speculation
	// Transaction runs scripts and large commands privately, and replicates the rows that they changed.
	Transaction = speculation.Transaction
	// CorruptError reports damage in the store.
	CorruptError = store.CorruptError
	// Log is the write-ahead log as a source of payloads.
	Log = store.Log
)

// ErrClosed is the error of an engine after Close.
var ErrClosed = store.ErrClosed

// Engine is the state machine of one shard: see DESIGN.md beside this file.
type Engine struct {
	shard        *shard.Shard
	speculations speculation.Host
	scrub        scrub.Store
	removeCache  func()
}

// Integrity returns the operations with which package raft scrubs and repairs the store.
func (e *Engine) Integrity() integrity.Store { return &e.scrub }

// ReadGuard returns the operations with which a leader keeps reads from losing messages that it cannot load.
func (e *Engine) ReadGuard() integrity.ReadGuard { return &e.scrub }

// Applied returns the index and term of the last applied entry.
func (e *Engine) Applied() (index, term uint64) {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return e.shard.Store.Index, e.shard.Store.Term
}

// Stamp returns the cluster time and wall time as of the last applied entry, virtual advances included.
func (e *Engine) Stamp() proto.Stamp {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return e.shard.Store.Stamp
}

// Date returns the date on which the voters agree.
func (e *Engine) Date() proto.Date {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return e.shard.Store.Date()
}

// Chain returns the last applied entry and the rolling hash of all entries up to it, or zeros if the engine has stopped.
func (e *Engine) Chain() (index, term, chain uint64) {
	st := e.shard.Store
	st.Mu.RLock()
	defer st.Mu.RUnlock()
	if st.Err() != nil {
		return 0, 0, 0 // an entry may be half applied
	}
	return st.Index, st.Term, st.Chain
}

// Progress returns a count that rises while the store writes files or builds an index. It takes no lock.
func (e *Engine) Progress() uint64 { return e.shard.Store.Progress.Load() }

// InSync returns the in-sync set: the nodes whose disks a publish waits for by default.
func (e *Engine) InSync() proto.InSync {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return proto.InSync{Epoch: e.shard.Store.InSync.Epoch, Nodes: slices.Clone(e.shard.Store.InSync.Nodes)}
}

// ClusterID returns the cluster id, empty before Init.
func (e *Engine) ClusterID() string {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return e.shard.Store.ClusterID
}

// Secret returns the cluster secret, nil before Init. It does not wait for Apply, and the caller must not change the slice.
func (e *Engine) Secret() []byte {
	if seen := e.shard.Store.SecretSeen.Load(); seen != nil {
		return *seen
	}
	return nil
}

// Members returns the membership of the last applied configuration.
func (e *Engine) Members() []proto.Member {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return slices.Clone(e.shard.Store.Members)
}

// Configuration returns the last applied configuration as it was encoded, and its index.
func (e *Engine) Configuration() (encoded []byte, index uint64) {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return slices.Clone(e.shard.Store.Configuration), e.shard.Store.ConfigurationIndex
}

// NeedsCheckpoint reports whether enough log or dirty state has accumulated since the last checkpoint. The caller is responsible for
// time-based checkpoints.
func (e *Engine) NeedsCheckpoint() bool {
	st := e.shard.Store
	return st.LogBytes.Load() >= st.Config.CheckpointLogBytes || st.DirtyBytes.Load() >= st.Config.CheckpointDirtyBytes ||
		e.shard.Keyspace.Buffered.Load() >= st.Config.CheckpointRowBytes || st.CheckpointExceeds(12)
}

// Metrics returns Pebble's metrics, or nil after Close.
func (e *Engine) Metrics() *pebble.Metrics {
	e.shard.Store.DBMu.RLock()
	defer e.shard.Store.DBMu.RUnlock()
	if e.shard.Store.DB == nil {
		return nil
	}
	return e.shard.Store.DB.Metrics()
}

// BeginTransaction starts a Transaction, in which the leader runs scripts and large commands privately and replicates the rows that they
// changed. The caller must close it once its commit has been applied or given up.
func (e *Engine) BeginTransaction(now proto.Stamp) *Transaction {
	return e.speculations.BeginTransaction(now)
}
