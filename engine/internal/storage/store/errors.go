package store

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
)

// CorruptError reports that the store is damaged and cannot be used.
type CorruptError struct {
	File   string
	Detail string
	Remedy string
}

// Error implements error.
func (e *CorruptError) Error() string {
	text := fmt.Sprintf("engine: %s: %s", e.File, e.Detail)
	if e.Remedy != "" {
		text += "; " + e.Remedy
	}
	return text
}

// RecoverCorruption must be deferred. It turns a panic into a *CorruptError and stops the engine. Pebble may panic on a damaged file. Use
// it only around store reads, so that it hides no other panic.
func (st *Store) RecoverCorruption(err *error) {
	if p := recover(); p != nil {
		*err = &CorruptError{File: st.Config.FS.PathJoin(st.Config.Dir, GenerationName(st.Gen)), Detail: fmt.Sprint("reading failed: ", p), Remedy: RemedyReplace}
		st.Fail(*err)
	} else {
		st.CheckRead(*err)
	}
}

// CheckRead stops the engine if err, the result of reading rows, is corruption. Every read passes
// its error here, because Pebble's events do not tell a read from a compaction.
func (st *Store) CheckRead(err error) {
	if err != nil && isCorruption(err) {
		st.Fail(st.AsCorruption(st.Gen, err))
	}
}

// corruption turns Pebble's report of corruption into a *CorruptError, and returns other errors.
func (st *Store) corruption(err error) error {
	if info := pebble.ExtractDataCorruptionInfo(err); info != nil {
		return &CorruptError{File: info.Path, Detail: fmt.Sprint(info.Details), Remedy: RemedyReplace}
	}
	if _, known := errors.AsType[*CorruptError](err); !known && pebble.IsCorruptionError(err) {
		return &CorruptError{File: st.Config.Dir, Detail: err.Error(), Remedy: RemedyReplace}
	}
	return err
}

// RemedyReplace is the CorruptError.Remedy for damage that this node cannot repair.
const RemedyReplace = "keep this data directory; if the other nodes are in sync and undamaged, run: tercet cluster replace NODE"

// remedyPack is the CorruptError.Remedy for a payload file on a node that does not repair.
const remedyPack = "put the file back, or start the node with repair enabled; " + RemedyReplace

// AsCorruption turns an error from opening a store directory into a *CorruptError if its files are damaged or missing.
func (st *Store) AsCorruption(gen uint64, err error) error {
	if _, ok := errors.AsType[*CorruptError](err); ok {
		return err
	}
	if pebble.ExtractDataCorruptionInfo(err) != nil {
		return st.corruption(err)
	}
	// Pebble does not report as corruption a manifest that contradicts the directory, a changed OPTIONS file, or a missing format marker.
	inconsistent := errors.Is(err, pebble.ErrDBNotPristine) || errors.Is(err, pebble.ErrDBDoesNotExist) ||
		errors.As(err, new(pebble.ErrMissingWALRecoveryDir)) ||
		slices.ContainsFunc([]string{"object size mismatch", "unknown to the objstorage provider", "name from file"},
			func(text string) bool { return strings.Contains(err.Error(), text) })
	if !inconsistent && !pebble.IsCorruptionError(err) && !isNotExist(err) {
		return err
	}
	return &CorruptError{File: st.Config.FS.PathJoin(st.Config.Dir, GenerationName(gen)), Detail: err.Error(), Remedy: RemedyReplace}
}

// pageFault is the panic value for a failed read of an evicted chunk of unacknowledged messages. The failure is fatal to the engine, so the
// panic unwinds straight to the exported method, where RecoverPageFault catches it.
type pageFault struct{ error }

// RecoverPageFault must be deferred. It catches a pageFault, stops the engine and stores the error in *err if err is not nil.
func (st *Store) RecoverPageFault(err *error) {
	p := recover()
	if p == nil {
		return
	}
	fault, ok := p.(pageFault)
	if !ok {
		panic(p)
	}
	st.Fail(fault.error)
	if err != nil {
		*err = fault.error
	}
}

// Failure holds the error that stopped the engine, so that it can be stored atomically.
type Failure struct{ Err error }

// Fail records the first fatal error. Later calls of Apply, Checkpoint and Load return it.
func (st *Store) Fail(err error) {
	if err = st.corruption(err); st.Failed.CompareAndSwap(nil, &Failure{err}) {
		close(st.failure)
		if st.Config.OnFatal != nil {
			st.Config.OnFatal(err)
		}
	}
}

// Err returns the error that stopped the engine, or nil. It takes no lock.
func (st *Store) Err() error {
	if f := st.Failed.Load(); f != nil {
		return f.Err
	}
	return nil
}

// MustRead panics with a pageFault, which stops the engine, if reading the keyspace failed.
func MustRead(err error) {
	if err != nil {
		panic(pageFault{err})
	}
}

// ErrClosed is returned by calls on an engine that was closed.
var ErrClosed = errors.New("engine: closed")
