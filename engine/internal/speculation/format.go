package speculation

import (
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
)

// A commitFormat records the changes of a speculation in the form in which they are replicated. A
// Transaction replicates rows, and level3 replicates commands.
type commitFormat interface {
	// start puts a layer for private writes over the applied rows.
	start(s *Speculation, applied kv.RowReader)
	// save sets the point that rollback returns to.
	save()
	rollback()

	// recordRead records the first read of a key, under the engine's lock.
	recordRead(name string, key kv.Key)
	// recordKeyChange and recordStreamChange record the effects of a key command while it runs.
	// recordCall records the command afterwards, if it had any.
	recordKeyChange()
	recordStreamChange(encoded []byte)
	recordCall(db int, args [][]byte, reply kv.Value)
	// recordCommand records a stream command that has changed something.
	recordCommand(c proto.Command)
	hasWrites() bool

	// checkUse returns an error if the format cannot carry a stream command.
	checkUse(u trait.Use) error
	// checkLimits returns an error if the speculation has outgrown a commit.
	checkLimits() error
	// checkMemory is the part of checkLimits that does nothing under the engine's lock.
	checkMemory() error
	replyRoom() int
	needsUpload(add *proto.StreamAdd) bool
	// spend adds to the result of work.
	spend(work int)
	work() int
	// backdated reports whether the commit may revive a key that has expired since the start.
	backdated() bool
}
