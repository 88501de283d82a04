package replica

import (
	"errors"
	"fmt"
	"runtime"
	"strings"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/logstore"
	"tercet.dev/tercet/wal"
)

// Log wraps the log store to update the clock and to turn I/O errors into an orderly stop.
type Log struct {
	*logstore.Store
	Shard *wal.Shard
	r     *Replica

	throttle applyThrottle
}

// Last returns the last index of the log.
func (l *Log) Last() uint64 { return l.Shard.Last() }

// lastEntry returns the log's last entry, or the applied one if the log is empty.
func (r *Replica) lastEntry() (index, term uint64) {
	var l hraft.Log
	if r.Log.Store.GetLog(r.Log.Last(), &l) != nil {
		return r.Engine.Applied()
	}
	return l.Index, l.Term
}

// GetLog implements hraft.LogStore. Raft would panic on an entry that it cannot read, so a read error stops the node cleanly and exits
// Raft's goroutine instead.
func (l *Log) GetLog(index uint64, e *hraft.Log) error {
	err := l.Store.GetLog(index, e)
	if err != nil && !errors.Is(err, hraft.ErrLogNotFound) && l.r.started.Load() {
		l.r.cfg.Fatal(fmt.Errorf("reading entry %d: %w", index, err))
		runtime.Goexit()
	}
	return err
}

// StoreLogs implements hraft.LogStore. It updates the clock when entries are stored rather than applied, because a newly elected
// leader may hold entries that it has not applied.
func (l *Log) StoreLogs(entries []*hraft.Log) error {
	l.throttle.wait(l.r, entries)
	if err := l.Store.StoreLogs(entries); err != nil {
		return err
	}
	for _, e := range entries {
		if e.Type != hraft.LogCommand {
			continue
		}
		if s, err := proto.EntryStamp(e.Data); err == nil { // a malformed entry is reported when it is applied
			l.r.Clock.Follow(e.Term, s)
		}
	}
	return nil
}

// StoreLog implements hraft.LogStore.
func (l *Log) StoreLog(e *hraft.Log) error { return l.StoreLogs([]*hraft.Log{e}) }

// SetUint64 implements hraft.StableStore. Raft would panic if it cannot save its term. The failed write has already stopped the node
// (wal.Options.OnFatal), so exit Raft's goroutine instead, and let the process stop cleanly with the cause.
func (l *Log) SetUint64(key []byte, v uint64) error {
	err := l.Store.SetUint64(key, v)
	if err != nil && l.r.started.Load() {
		l.r.cfg.Fatal(fmt.Errorf("saving raft's term: %w", err))
		runtime.Goexit()
	}
	return err
}

// CurrentTerm is the key of raft's term in its stable store.
var CurrentTerm = []byte("CurrentTerm")

// Bootstrap writes the first configuration. Unlike hraft.BootstrapCluster, it can resume an interrupted bootstrap.
func (r *Replica) Bootstrap(c hraft.Configuration) error {
	r.log.Info("bootstrapping the cluster", "members", describe(c))
	r.bootstrapped = true
	term, err := r.Log.GetUint64(CurrentTerm)
	if err == nil {
		err = r.Log.SetUint64(CurrentTerm, max(term, 1))
	}
	if err == nil {
		err = r.Log.StoreLog(&hraft.Log{Index: 1, Term: 1, Type: hraft.LogConfiguration, Data: hraft.EncodeConfiguration(c)})
	}
	if err != nil {
		return fmt.Errorf("bootstrapping the cluster: %w", err)
	}
	return nil
}

func describe(c hraft.Configuration) string {
	var members []string
	for _, s := range c.Servers {
		members = append(members, fmt.Sprintf("%s at %s (%s)", s.ID, s.Address, s.Suffrage))
	}
	return strings.Join(members, ", ")
}

// Stored reports whether the replica has entries or a snapshot, and returns the term it has saved.
func (r *Replica) Stored() (entries bool, term uint64, err error) {
	snapshots, err := r.snaps.List()
	if err != nil {
		return false, 0, err
	}
	term, err = r.Log.GetUint64(CurrentTerm)
	return len(snapshots) > 0 || r.Log.Last() > 0, term, err
}
