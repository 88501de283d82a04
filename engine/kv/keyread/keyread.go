// Package keyread is how the Valkey port reads the keys of its own node, without encoding queries or
// answers.
package keyread

import (
	"context"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
)

// Command is a data command that only reads, with arguments of the right number.
type Command struct {
	Row  *kv.Command
	DB   uint8
	Args [][]byte
}

// Run is a list of reads that see one state at one time.
type Run struct {
	Commands []Command
	// Stale asks for the node's state as it is, without a read index.
	Stale bool
	// Reply gets each reply under the engine's lock, so it must not block. The value is valid until it
	// returns. False ends the run after this command.
	Reply func(kv.Value) bool
	// Hits and Misses count the keys that the answered commands have looked up.
	Hits, Misses uint64
}

// Direct is embedded by a backend that wraps a node, to let reads of keys bypass its Query and StaleQuery.
type Direct struct{}

func (Direct) direct() {}

// IsDirect reports whether a backend embeds Direct.
func IsDirect(backend any) bool {
	_, ok := backend.(interface{ direct() })
	return ok
}

// Replica is a node's copy of the keys.
type Replica interface {
	// ReadKeys answers the first n commands of a run, linearizably unless it is stale. It stops before
	// a command that needs a query: one that is large, fails or meets an expired key, and any while the
	// node lags or has no leader. ctx may carry a Check.
	ReadKeys(ctx context.Context, run *Run) (n int)
	// LargeTopics takes no lock.
	LargeTopics() proto.LargeTopics
	// FollowCommits makes a follower apply each entry as soon as it is committed, until ctx ends.
	FollowCommits(ctx context.Context)
	// Reported reports whether the changed keys of a log entry have been reported.
	Reported(index uint64) bool
	// AwaitReported is Reported after a wait, which is short if the node lags.
	AwaitReported(index uint64) bool
	// AwaitApplied makes a follower learn that an entry is committed, and waits as AwaitReported does.
	AwaitApplied(index uint64)
}
