package integrity

import (
	"fmt"
	"time"

	"tercet.dev/tercet/engine/progress"
)

// Sources says where a node finds the payloads of a snapshot that carries only rows.
type Sources struct {
	// Ask sends a request for payloads to the snapshot's sender.
	Ask func(request []byte) ([]byte, error)
	// AskRows sends a request for rows. It is set if the snapshot has carried no tables either.
	AskRows func(request []byte) ([]byte, error)
	// KeepAlive, if not zero, is the interval of empty requests that tell the sender that this node is
	// still working. They are concurrent with other calls of Ask.
	KeepAlive time.Duration
	// Donors are the directories of earlier stores of this node, which may be damaged. They are
	// only read. The open store is always a donor.
	Donors []string
	// Intact says that the node has no sign of damage, repair or divergence. The open store's payloads are then reused
	// without being read, and its scrubs keep checking them.
	Intact bool
	// Progress, if set, is told how far the install has come.
	Progress func(progress.CatchUp)
	// Room returns how many more bytes may be written.
	Room func() int64
	// Placeholders allows an install without the payloads that neither node can read.
	Placeholders bool
	// Redundant, if set, waits until two other nodes have verified their copies of the state. The open
	// store's packs may then be deleted to make room. It calls keepAlive while it waits.
	Redundant func(keepAlive func() error) error
}

// Report calls Progress, if it is set.
func (s Sources) Report(step progress.Step, done, total int64) {
	if s.Progress != nil {
		s.Progress(progress.CatchUp{Step: step, Done: done, Total: max(done, total)})
	}
}

// Transfer describes how a snapshot's payloads were obtained.
type Transfer struct {
	// ReusedBytes were already on this node, and FetchedBytes came from the sender.
	ReusedBytes, FetchedBytes int64
	// RowBytes is the size of the rows that were fetched through Sources.AskRows.
	RowBytes int64
	// Unreadable counts the payloads that neither node could read.
	Unreadable int
}

// RoomError reports that a snapshot does not fit on the disk.
type RoomError struct {
	// Short is the number of bytes that must be freed, as far as it is known yet.
	Short int64
}

// Error implements error.
func (e *RoomError) Error() string {
	return fmt.Sprintf("the snapshot needs %d MiB more free space on the receiving node", (e.Short+1<<20-1)>>20)
}

// CheckRoom returns a *RoomError if need exceeds room.
func CheckRoom(need, room int64) error {
	if need > room {
		return &RoomError{Short: need - room}
	}
	return nil
}
