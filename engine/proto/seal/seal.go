// Package seal defines the command and the query with which the cell layer controls a topic in one cell's engine. Both need feature
// level 4.
//
// A topic's seal is a replicated pair of numbers: the epoch of the oldest route that may still publish to it, and the number of the last
// management command or version of the desired state. It outlives the topic.
// While a topic has no seal, the engine treats it as in a single cluster. With one:
//
//   - A publish fails with errs.Moved if its epoch is below the seal's, unless all its messages are duplicates. A publish that is not
//     wrapped in a Command has epoch 0.
//   - TopicSet, TopicDelete, Purge, GroupSet and GroupDelete fail with errs.Moved unless they are wrapped. So do a receive, a receive by ID
//     and the receive of a Hold that would create the topic or the group. GroupOverride is exempt, because each cell's leader maintains it.
//   - A receive or receive by ID that leases a message has the seal's epoch in Result.Revision, so that its node notices a stale route.
//   - Valkey stream commands and write commands on the topic's key fail with errs.Moved. So does a flush while the topic exists.
package seal

import (
	"encoding/binary"

	"tercet.dev/tercet/internal/codec"
)

const (
	// CommandKind is the proto.Kind of a Command.
	CommandKind = 59

	commandVersion = 1
)

// Op says what a Command does.
type Op uint8

const (
	// Publish applies Inner, which is a Publish, ConditionalPublish, Hold, UploadOpen or UploadCommit of the topic, as routed by Epoch. It
	// does not change the seal, and creates a missing topic.
	Publish Op = iota + 1
	// Raise creates the seal, or raises its epoch to Epoch. It has no Inner. It fails with errs.Precondition if the topic has no seal yet
	// and has been used as a Valkey stream, or if its name is a Valkey key of another type.
	Raise
	// Manage is Raise, and then applies Inner, a management command of the topic, and records Number, even if Inner is empty or refused. If
	// Number is below the recorded one, nothing changes and the code is errs.KeyChanged.
	Manage
	// ManageOnce is Manage, except that a Number equal to the recorded one gives errs.KeyChanged too.
	ManageOnce
	// Converge is Raise, and then applies Inner, a Plan, in one step and records Number and the plan's
	// Mode. If Number is not above the recorded one, it only raises the epoch. It needs feature level 5.
	Converge
	// Renew lets the cell drop the acknowledged messages of versioned topics during the Raft term Epoch,
	// until the cluster time Number. It has no Topic or Inner, and needs feature level 5.
	Renew
	// PublishFirst is Publish, except that it fails with errs.Conflict if Bar has named one of its
	// idempotency keys. Both need feature level 5.
	PublishFirst
	// Bar has idempotency keys as its Inner, from EncodeKeys.
	Bar
	// Copy applies Inner, a Document command, if the document of StampsTable named Topic has the
	// revision Number. Otherwise it fails with errs.Conflict. It needs feature level 5.
	Copy
	// StoreRoute applies Inner, a RouteWrite for version Number of the topic's route, if the route's document
	// has the revision Epoch. Otherwise it fails with errs.Conflict. It needs feature level 6.
	StoreRoute
)

// Publishes reports whether the operation wraps a command that stores messages.
func (op Op) Publishes() bool { return op == Publish || op == PublishFirst }

// Wraps reports whether the operation's Inner, if any, is an engine command.
func (op Op) Wraps() bool { return op != Converge && op != Bar && op != StoreRoute }

// Command wraps an encoded engine command. Its result is that of Inner.
type Command struct {
	Op            Op
	Topic         string
	Epoch, Number uint64
	Inner         []byte
}

// Encode returns the encoded command. Inner comes last and has no length.
func (c *Command) Encode() []byte {
	b := make([]byte, 0, len(c.Topic)+len(c.Inner)+32)
	b = codec.AppendBytes(append(b, CommandKind, commandVersion, byte(c.Op)), c.Topic)
	b = binary.AppendUvarint(binary.AppendUvarint(b, c.Epoch), c.Number)
	return append(b, c.Inner...)
}

// Inner returns the command that an encoded Command wraps. It is empty for any other command.
func Inner(cmd []byte) []byte {
	if len(cmd) < 3 || cmd[0] != CommandKind || !Op(cmd[2]).Wraps() {
		return nil
	}
	r := codec.Reader{Rest: cmd[3:]}
	_, _, _ = r.Bytes(), r.Uvarint(), r.Uvarint()
	return r.Rest
}

// Key is an idempotency key with the deployment that scopes it.
type Key struct{ Deployment, Key string }

// EncodeKeys returns idempotency keys as they travel between nodes.
func EncodeKeys(keys []Key) string {
	var b []byte
	for _, k := range keys {
		b = codec.AppendBytes(codec.AppendBytes(b, k.Deployment), k.Key)
	}
	return string(b)
}

// DecodeKeys is the inverse of EncodeKeys.
func DecodeKeys(text string) (keys []Key, err error) {
	r := codec.Reader{Rest: []byte(text)}
	for len(r.Rest) > 0 {
		keys = append(keys, Key{r.Text(), r.Text()})
	}
	return keys, r.Err()
}

// Request asks which of some idempotency keys a topic holds in one cell.
type Request struct {
	Keys []Key
	// ForOrigins asks about Origins instead. State.IdempotentUntil is then when the cell's last origin of any topic expires.
	// It needs feature level 5.
	ForOrigins bool
	Origins    []Origin
}

// State describes a topic in one cell, also one that does not exist.
type State struct {
	// Epoch is the seal's epoch, or 0 without a seal.
	Epoch uint64
	// Streamed is set if the topic has been used as a Valkey stream. Coalesces is set if it has had a message with a concurrency key.
	Streamed, Coalesces bool
	// Now is the cell's cluster time. Every idempotency key of the topic expires by IdempotentUntil, and every message with a message key
	// by KeyedUntil.
	Now, IdempotentUntil, KeyedUntil int64
	// Held says for each key of the query whether it is held.
	Held []bool
	// Evicts is set if the cell may have evicted the seal of a deleted topic. Only a query for origins
	// reports it.
	Evicts bool
	// Rates is the only field set for a query that names a group. Releases up to 0.3.0 leave it nil.
	Rates *Rates
}

// Rates describes the token buckets of a group in one cell.
type Rates struct {
	// Idle is the time in ms since the last delivery under the group's rate, or -1 if there was none.
	Idle int64
	// Tokens is the number of deliveries that the rate allows now.
	Tokens int64
	// KeysFullIn is the time in ms until the bucket of every message key is full.
	KeysFullIn int64
}
