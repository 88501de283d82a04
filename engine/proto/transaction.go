package proto

import (
	"math"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/rowbuf"
	"tercet.dev/tercet/internal/errs"
)

// CmdTransaction is the kind of the commands with which the leader replicates a Transaction. Clients cannot propose them.
//
//	fence    1 | resume | busy u8
//	stage    2
//	commit   3 | rows hash u64le | staged upload | first expiry | n | (session, number) × n | n | (stream, version) × n | stream guard | delta | stream changes
//	outcome  4 | upload of the request | result
const CmdTransaction Kind = 102

const (
	stepFence = 1 + iota
	stepStage
	stepCommit
	stepOutcome
)

// Fence is a command that marks a log entry proposed while the leader holds back key writes for a Transaction. Such an entry deletes no
// expired keys.
type Fence struct {
	// Resume unblocks the client sessions that were halted at or below this log index. A session is halted, and its commands are returned
	// unapplied, once one of them exceeds a log entry's work budget.
	Resume uint64
	// Busy tells every node that the leader is running transactions, so that waiting commands do not time out: see Engine.BusyMarks.
	Busy bool
}

// Kind implements Command.
func (c *Fence) Kind() Kind { return CmdTransaction }

// AppendTo implements Command.
func (c *Fence) AppendTo(b []byte) []byte { return c.layout(stepEncoder(b, stepFence)).b }

func (c *Fence) layout(f coder) coder { return f.uvarint(&c.Resume).flags(&c.Busy) }

func stepEncoder(b []byte, step byte) coder { return encoder(b, CmdTransaction).byte(&step) }

// StageOpen opens an upload for the changed rows of a large transaction, and aborts the previous such upload.
type StageOpen struct{}

// Kind implements Command.
func (*StageOpen) Kind() Kind { return CmdTransaction }

// AppendTo implements Command.
func (*StageOpen) AppendTo(b []byte) []byte { return stepEncoder(b, stepStage).b }

// RequestID names a command by its client session and number.
type RequestID struct {
	Session SessionID
	Number  uint64
}

func (id *RequestID) layout(f coder) coder { return f.uvarint((*uint64)(&id.Session), &id.Number) }

// TransactionCommit applies a transaction's changes, provided that the keys, streams and groups are still in the state against which the
// leader validated it. Otherwise its result is errs.KeyChanged.
type TransactionCommit struct {
	// Rows is the hash that the keyspace's rows must have for the commit to succeed.
	Rows uint64
	// Staged is the upload with the first part of the transaction's changed rows, or 0.
	Staged uint64
	// FirstExpiry is the earliest time that the transaction adds to an expiry index.
	FirstExpiry int64
	// Requests are the client commands that the transaction ran. The commit fails if one already has a recorded result.
	Requests []RequestID
	// Streams are the versions of the streams that were used.
	Streams     []Watch
	StreamGuard StreamGuard
	Delta       []byte
	// Changes are the changes of streams: see apply.ChangeCommand. They come last, because new entries are stored from the log entry.
	Changes []byte
}

// Kind implements Command.
func (c *TransactionCommit) Kind() Kind { return CmdTransaction }

// AppendTo implements Command.
func (c *TransactionCommit) AppendTo(b []byte) []byte {
	clamped := *c
	clamped.FirstExpiry = max(c.FirstExpiry, 0)
	return clamped.layout(stepEncoder(b, stepCommit)).b
}

func (c *TransactionCommit) layout(f coder) coder {
	f = unsigned(f.fixed64(&c.Rows).uvarint(&c.Staged), math.MaxInt64, &c.FirstExpiry)
	f = list(f, &c.Requests, 2, (*RequestID).layout).watches(&c.Streams).nested(c.StreamGuard.layout).view(&c.Delta).tail(&c.Changes)
	return f.require(!f.decoding || len(rowbuf.Decode(c.Delta, nil)) == 0)
}

// TransactionOutcome records the result of one client request that ran in a transaction. The leader proposes it under the request's
// sequence number, after the TransactionCommit in the same log entry. If the commit failed, nothing is recorded and the result has Parked
// set.
type TransactionOutcome struct {
	// Upload is the upload that carried the request, if any. Applying the outcome deletes it.
	Upload uint64
	Result []byte
}

// Kind implements Command.
func (c *TransactionOutcome) Kind() Kind { return CmdTransaction }

// AppendTo implements Command.
func (c *TransactionOutcome) AppendTo(b []byte) []byte {
	return c.layout(stepEncoder(b, stepOutcome)).b
}

func (c *TransactionOutcome) layout(f coder) coder { return f.uvarint(&c.Upload).tail(&c.Result) }

// DecodeTransaction reads the body of a CmdTransaction, whose first byte selects Fence, StageOpen, TransactionCommit or TransactionOutcome.
func DecodeTransaction(r *Reader) Command {
	switch r.Byte() {
	case stepFence:
		return decodeLayout[Fence](r)
	case stepStage:
		return &StageOpen{}
	case stepCommit:
		return decodeLayout[TransactionCommit](r)
	case stepOutcome:
		return decodeLayout[TransactionOutcome](r)
	}
	r.Fail()
	return nil
}

// Wrapped reports whether r is only a container for a transaction's result, which is encoded inside r or stored in an upload. Engine.Unwrap
// decodes that result.
func (r *Result) Wrapped() bool { return r.wrapped }

// Wrap marks r as a container for a transaction's result, which is encoded inside r or stored in an upload. Engine.Unwrap decodes that
// result.
func Wrap(r Result) Result {
	r.wrapped = true
	return r
}

// Halted reports whether the command was not applied, because it or an earlier command of its client session exceeded a log entry's work
// budget. oversized means that the command alone exceeds the budget, and must run in a Transaction. Otherwise it may be proposed again.
func (r *Result) Halted() (halted, oversized bool) {
	halted = r.Parked && r.Code == errs.Overloaded
	return halted, halted && r.Count != 0
}

// StreamGuard holds the preconditions, apart from key versions, under which a script's stream commands give the results that the script
// saw. The zero value always holds, and its encoding is empty.
//
//	cluster ms | wall ms | until | crowded u8 | n | (topic, group, version) × n | n | upload × n
type StreamGuard struct {
	// At is the script's time, at which the commands are applied: see store.Store.CommandTime.
	At Stamp
	// Until is the earliest cluster time at which a message that the commands used expires or exhausts its deliveries; 0 for never.
	Until int64
	// Crowded is set if the script saw the shard at its limit of unacknowledged messages, which lowers the groups' limits. It
	// is checked only if Groups is not empty.
	Crowded bool
	Groups  []GroupVersion
	Uploads []uint64
}

func (g *StreamGuard) layout(f coder) coder {
	if !f.more(g.At != Stamp{}) {
		return f
	}
	f = unsigned(f.stamp(&g.At), order.Never, &g.Until).flags(&g.Crowded)
	f = f.require(g.At != Stamp{})
	f = list(f, &g.Groups, 3, func(v *GroupVersion, f coder) coder { return f.uvarint(&v.Topic, &v.Group, &v.Version) })
	return list(f, &g.Uploads, 1, func(id *uint64, f coder) coder { return f.uvarint(id) })
}

// GroupVersion is the version of a group that a script used. Topic and Group are unique numbers, not names.
type GroupVersion struct{ Topic, Group, Version uint64 }
