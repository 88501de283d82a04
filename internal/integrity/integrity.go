// Package integrity is the interface between the engine, which finds and rewrites damaged data, and the node, which schedules scrubs and
// fetches intact copies from other nodes. raft/internal/repair/DESIGN.md describes both sides.
package integrity

import (
	"context"
	"errors"
)

// LostDir is the store's directory for packs with lost messages.
const LostDir = "lost"

// PayloadID names a block's payload, or a part of a large message, on every replica.
type PayloadID struct {
	// Topic is the topic's incarnation. Base is the block's first offset, or the part's upload.
	Topic, Base uint64
	// IsPart is set for a part, and Part is then its number.
	IsPart bool
	Part   uint32
	// Index is the log entry that stored the payload, or 0 if unknown.
	Index uint64
}

// Copy is a payload that was fetched from another node.
type Copy struct {
	Payload []byte
	// Source is that node's name.
	Source string
}

var (
	// ErrDamaged is returned by Store.ReadPayload for a damaged payload.
	ErrDamaged = errors.New("its copy is damaged")
	// ErrAbsent is returned by Store.ReadPayload for a payload that is not applied yet or already deleted.
	ErrAbsent = errors.New("it does not store the payload")
	// ErrNoCopy is returned by Peers.Fetch if no other member has an intact copy or can get one.
	ErrNoCopy = errors.New("no node has an intact copy")
	// ErrUnavailable matches the error of a read whose payload is damaged and could not be fetched.
	ErrUnavailable = errors.New("the payload is unavailable")
)

// Peers is what the engine needs from its node to repair payloads.
type Peers interface {
	// Fetch returns the first copy that accept approves. The engine may call it with its locks held, so it must time out.
	Fetch(id PayloadID, accept func(payload []byte) bool) (Copy, error)
	// Damaged reports that Store.DamagedPacks has a new element. It must not block.
	Damaged()
}

// Pace is called with the size of each read of a scrub, and blocks to limit the rate. An error ends the scrub.
type Pace func(bytes int) error

type paceKey struct{}

// WithPace returns a context that makes raft.Node.Backup pace its check of the store.
func WithPace(ctx context.Context, pace Pace) context.Context {
	return context.WithValue(ctx, paceKey{}, pace)
}

// PaceOf returns the Pace of WithPace. Without one, it returns a Pace that never waits and fails when ctx ends.
func PaceOf(ctx context.Context) Pace {
	if pace, ok := ctx.Value(paceKey{}).(Pace); ok {
		return pace
	}
	return func(int) error { return ctx.Err() }
}

// Store is the engine's side of scrubbing and repair. Its methods are safe for concurrent use, except that only one RepairPack may run.
type Store interface {
	// ReadPayload reads a payload for another node. It neither waits for Apply nor fetches.
	ReadPayload(id PayloadID) ([]byte, error)
	// ScrubPayloads checks a batch of payloads from cursor on, which is empty at the start of a pass, and returns the next cursor, or nil
	// at the end. Damage is added to DamagedPacks.
	ScrubPayloads(cursor []byte, pace Pace) (next []byte, err error)
	// ScrubTables checks Pebble's manifest, tables and blob files. Damage is returned as an *engine.CorruptError.
	ScrubTables(pace Pace) error
	// ScrubMarkers checks the files CURRENT and DURABLE and returns the damaged ones. With repair, it rewrites them.
	ScrubMarkers(repair bool) (damaged []string, err error)
	// DamagedPacks lists the packs with known damage, by number.
	DamagedPacks() []DamagedPack
	// RepairPack fetches a pack's damaged payloads and makes a checkpoint that moves everything readable to a new pack. It needs Peers.
	RepairPack(number uint64) (PackRepair, error)
	// Preserve hard-links a pack into LostDir, where it is never deleted.
	Preserve(number uint64) error
}

// DamagedPack describes a pack with known damage.
type DamagedPack struct {
	Number       uint64
	File, Detail string
}

// PackRepair is the result of Store.RepairPack.
type PackRepair struct {
	// Done is set if the damaged pack is gone.
	Done bool
	// Fetched counts the payloads that were rewritten from other nodes' copies, and Sources names those nodes.
	Fetched int
	Sources []string
	// Losses lists what has no intact copy.
	Losses []Loss
	// Err is why the last unrepaired payload could not be fetched.
	Err error
}

// Loss describes the messages, or the unfinished upload, of a payload without an intact copy.
type Loss struct {
	Topic string
	// Messages are the IDs that clients know. There are none for an upload.
	Messages []string
	// Command is the encoded command that removes them. It needs feature level 4.
	Command []byte
}
