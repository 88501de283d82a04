// Package integrity is the interface between the engine, which finds and rewrites damaged data, and the node, which schedules scrubs and
// fetches intact copies from other nodes. raft/internal/repair/DESIGN.md describes both sides.
package integrity

import (
	"context"
	"encoding/binary"
	"errors"
	"math"
	"time"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
)

// LostDir is the store's directory for packs with lost messages.
const LostDir = "lost"

// RedeliveryDelay is how long a message is held back after its payload could not be read.
const RedeliveryDelay = 5 * time.Second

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

// DeadLetterID names a node's copy of the dead letter at an offset. It has the number of a part that
// cannot exist, so release 0.3.0 responds that it does not store it.
func DeadLetterID(topic, offset uint64) PayloadID {
	return PayloadID{Topic: topic, Base: offset, IsPart: true, Part: math.MaxUint32}
}

// Append appends the encoding of the ID, without Index: topic | base | is part u8 | part.
func (id PayloadID) Append(b []byte) []byte {
	b = binary.AppendUvarint(binary.AppendUvarint(b, id.Topic), id.Base)
	return binary.AppendUvarint(codec.AppendBool(b, id.IsPart), uint64(id.Part))
}

// ReadID decodes what PayloadID.Append wrote.
func ReadID(r *codec.Reader) PayloadID {
	return PayloadID{Topic: r.Uvarint(), Base: r.Uvarint(), IsPart: r.Bool(), Part: uint32(r.UpTo(math.MaxUint32))}
}

// Copy is a payload that was fetched from another node.
type Copy struct {
	Payload []byte
	// Source is that node's name.
	Source string
}

var (
	// ErrDamaged is returned by Store.ReadPayload for a payload that is corrupt or unreadable.
	ErrDamaged = errors.New("its copy is damaged or unreadable")
	// ErrAbsent is returned by Store.ReadPayload for a payload that is not applied yet or already deleted.
	ErrAbsent = errors.New("it does not store the payload")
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

// Alone is the Peers of a store that is opened without a node. The store opens even if packs are
// missing, and only the reads of their payloads fail.
type Alone struct{}

// Fetch implements Peers.
func (Alone) Fetch(PayloadID, func([]byte) bool) (Copy, error) {
	return Copy{}, errors.New("no other node is connected")
}

// Damaged implements Peers.
func (Alone) Damaged() {}

// Condition is the state of one node's copy of a payload. The values are sent between nodes.
type Condition byte

const (
	// Intact means that the copy matches its checksum.
	Intact Condition = iota
	// Absent means that the node has not applied the payload's entry yet, or has deleted it.
	Absent
	// Unreadable means that the bytes were not read: the file is missing, short or not filled in,
	// or the read failed. They may be intact.
	Unreadable
	// Corrupt means that the bytes were read from the disk and do not match their checksum.
	Corrupt
	// NeverHeld means that the node installed a snapshot whose sender could not read the payload.
	NeverHeld
)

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
	// Examine reads payloads from the disk and returns the condition of each. With keep, it
	// hard-links the packs of the damaged ones into LostDir, where they are never deleted.
	Examine(ids []PayloadID, keep bool) ([]Condition, error)
	// Losses returns what must be removed to give up payloads.
	Losses(ids []PayloadID) ([]Loss, error)
}

// DamagedPack describes a pack with known damage.
type DamagedPack struct {
	Number       uint64
	File, Detail string
	// Placeholder is set if the pack stands for payloads that a snapshot lacked.
	Placeholder bool
}

// PackRepair is the result of Store.RepairPack.
type PackRepair struct {
	// Done is set if the damaged pack is gone.
	Done bool
	// Fetched counts the payloads that were rewritten from other nodes' copies, and Sources names those nodes.
	Fetched int
	Sources []string
	// Waiting lists the live payloads that could be neither read nor fetched.
	Waiting []PayloadID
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

// ReadError returns the error for a failed read of the store. A read changes nothing, so its outcome
// is never unknown.
func ReadError(err error) *errs.Error {
	e := errs.From(err)
	if e.Outcome() == errs.Unknown {
		return &errs.Error{Code: errs.Unreadable, Message: e.Message, Cause: e.Cause}
	}
	return e
}
