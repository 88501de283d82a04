package wal

import (
	"errors"
	"fmt"
)

// Errors of this package. They may come wrapped; test for them with errors.Is.
var (
	// ErrNotFound reports an index outside of a shard's log.
	ErrNotFound = errors.New("wal: no such entry")
	// ErrClosed reports a call on a closed log.
	ErrClosed = errors.New("wal: closed")
	// ErrPoisoned reports that an earlier write or sync failed, so the log accepts no more writes. Durable data is safe, but only reopening
	// the log in a new process shows what else survived.
	ErrPoisoned = errors.New("wal: poisoned by an earlier disk error")
	// ErrCanceled reports that a wait was canceled. The data may still become durable.
	ErrCanceled = errors.New("wal: wait canceled")
	// ErrTooLarge reports an entry or value that does not fit into a record.
	ErrTooLarge = errors.New("wal: record too large")
	// ErrGap reports an append that does not follow the last entry.
	ErrGap = errors.New("wal: entry does not follow the last one")
	// ErrCorrupt is what every *CorruptionError matches.
	ErrCorrupt = errors.New("wal: corrupt")
)

// Remedy is the command that repairs a node with a corrupt log, by copying the data from the other nodes.
const Remedy = "tercet cluster replace NODE"

// CorruptionError reports that synced data is unreadable, which a crash cannot explain. Such a log is not opened, because truncating it
// would lose acknowledged entries.
type CorruptionError struct {
	// File is the damaged segment file, and Offset where in it the damage begins.
	File   string
	Offset int64
	// Shard is the shard whose entries First to Last are unreadable. First is 0 if no entry is known to be affected, and Last is 0 if the
	// end of the damage is unknown.
	Shard       uint16
	First, Last uint64
	// Reason describes the damage.
	Reason string
	// Remedy is the command that repairs the node, or empty if there is none.
	Remedy string
}

// Error names the file, the offset, the shard, the entries and the remedy.
func (e *CorruptionError) Error() string {
	what := ""
	switch {
	case e.First != 0 && e.Last == e.First:
		what = fmt.Sprintf(", shard %d, entry %d", e.Shard, e.First)
	case e.First != 0 && e.Last != 0:
		what = fmt.Sprintf(", shard %d, entries %d to %d", e.Shard, e.First, e.Last)
	case e.First != 0:
		what = fmt.Sprintf(", shard %d, entries from %d on", e.Shard, e.First)
	}
	text := fmt.Sprintf("wal: %s is damaged at offset %d%s: %s", e.File, e.Offset, what, e.Reason)
	if e.Remedy != "" {
		text += fmt.Sprintf("; replace this node from the others with `%s`", e.Remedy)
	}
	return text
}

// Is makes every CorruptionError match ErrCorrupt.
func (e *CorruptionError) Is(target error) bool { return target == ErrCorrupt }
