package replica

import (
	"errors"
	"fmt"
	"runtime"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/raft/logstore"
	"tercet.dev/tercet/wal"
)

// Log is this node's log, with what the node asks of it.
type Log struct {
	*logstore.Store
	Shard *wal.Shard
	r     *Replica
}

// Last returns the last index of the log.
func (l *Log) Last() uint64 { return l.Shard.Last() }

// GetLog implements hraft.LogStore. Raft panics when it cannot read an entry that it has to apply; like a term that cannot
// be saved, that ends raft's goroutine here, and the process in order.
func (l *Log) GetLog(index uint64, e *hraft.Log) error {
	err := l.Store.GetLog(index, e)
	if err != nil && !errors.Is(err, hraft.ErrLogNotFound) && l.r.started.Load() {
		l.r.cfg.Fatal(fmt.Errorf("reading entry %d: %w", index, err))
		runtime.Goexit()
	}
	return err
}

// StoreLogs implements hraft.LogStore. The clock hears of an entry as early as the log: a node that is elected may hold
// entries that it has not applied.
func (l *Log) StoreLogs(entries []*hraft.Log) error {
	if err := l.Store.StoreLogs(entries); err != nil {
		return err
	}
	for _, e := range entries {
		if e.Type != hraft.LogCommand {
			continue
		}
		if s, err := engine.EntryStamp(e.Data); err == nil { // else applying it will tell
			l.r.Clock.Follow(e.Term, s)
		}
	}
	return nil
}

// StoreLog implements hraft.LogStore.
func (l *Log) StoreLog(e *hraft.Log) error { return l.StoreLogs([]*hraft.Log{e}) }

// SetUint64 implements hraft.StableStore. When its term cannot be saved, raft panics on its main goroutine. The disk
// that refused has stopped the node already (wal.Options.OnFatal), so the goroutine ends here instead, and the
// process by an orderly exit that says why.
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

// Bootstrap writes the first configuration, as hraft.BootstrapCluster does. That refuses to go on where it was broken off.
func (r *Replica) Bootstrap(c hraft.Configuration) error {
	r.log.Info("bootstrapping the cluster", "members", describe(c))
	err := r.Log.SetUint64(CurrentTerm, 1)
	if err == nil {
		err = r.Log.StoreLog(&hraft.Log{Index: 1, Term: 1, Type: hraft.LogConfiguration, Data: hraft.EncodeConfiguration(c)})
	}
	if err != nil {
		return fmt.Errorf("bootstrapping the cluster: %w", err)
	}
	return nil
}

// describe names members for a log line.
func describe(c hraft.Configuration) string {
	out := ""
	for i, s := range c.Servers {
		if i > 0 {
			out += ", "
		}
		out += fmt.Sprintf("%s at %s (%s)", s.ID, s.Address, s.Suffrage)
	}
	return out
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
