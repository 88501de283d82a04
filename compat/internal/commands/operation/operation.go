// Package operation describes a parsed command, which connections and scripts both run.
package operation

import (
	"time"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/notify"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
)

// Op is what a command asks of the engine: a command or a query.
type Op struct {
	Command proto.Command
	Query   *proto.Query
	Format  render.Func
	// Call is the command's table entry if package engine/kv implements it.
	Call *kv.Command
	// Block is how long a read that finds no entries waits for some: negative for not at all, 0 for no limit.
	Block time.Duration
	// Group is set for a blocking XREADGROUP that asks only for new entries (ID ">").
	Group *proto.StreamReadGroup
	// Runs is set for a command that may form a run with adjacent ones: an XADD, XACK or SET that is
	// merged with them, or a read of keys.
	Runs bool
	// Polls is set for XREADGROUP and XAUTOCLAIM, which often find no entries. Outside a pipeline they are proposed synchronously, so that
	// the leader can answer an empty result without writing a log entry.
	Polls bool
	// Paged is set for an XREADGROUP or XCLAIM that may take several commands, and for an XTRIM or
	// XADD whose trim may fill an apply step. Unless Polls or Runs is set, all later commands wait for it.
	Paged bool
	// Size is an estimate of the encoded command's size in bytes.
	Size int
}

// NoBlock is the blocking timeout of an operation that does not wait.
const NoBlock = time.Duration(-1)

// Encode returns the encoded Command.
func (op *Op) Encode() []byte {
	return op.Command.AppendTo(make([]byte, 0, op.Size+64))
}

// Read returns the operation of a query that does not block. Unless the result's code is OK, format gets a zero answer.
func Read[A any, R query.Request[A]](request R, format func(w *resp.Buffer, r *proto.Result, answer A)) Op {
	return Op{Query: new(request.Pack()), Block: NoBlock, Format: func(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
		var answer A
		if r.Code == errs.OK {
			var err error
			if answer, err = request.UnpackAnswer(*a); err != nil {
				r = &proto.Result{Code: errs.CodeOf(err)}
			}
		}
		format(w, r, answer)
	}}
}

// KeysQuery returns an operation that looks keys up.
func KeysQuery(keys []string, format func(w *resp.Buffer, keys []proto.KeyInfo)) Op {
	return Read(query.Keys{Keys: keys}, func(w *resp.Buffer, r *proto.Result, keys []proto.KeyInfo) {
		if !render.Failed(w, r) {
			format(w, keys)
		}
	})
}

// Auditing says when a command writes an audit line to the node's log, like changes under /v1. Commands are audited if they change
// configuration or destroy stream data.
type Auditing uint8

const (
	NotAudited Auditing = iota
	// Audited commands are always logged.
	Audited
	// AuditedOnStreams commands are logged only if they delete, replace or expire a stream.
	AuditedOnStreams
	// AuditedRateLimited commands are logged at most once a minute for each user, command and stream, because some clients trim with
	// every XADD.
	AuditedRateLimited
)

// AuditArguments is the number of arguments that an audit line shows.
const AuditArguments = 32

// Notify is the engine command of a PUBLISH in a script or transaction.
type Notify struct{ notify.Message }

// Kind implements proto.Command.
func (*Notify) Kind() proto.Kind { return notify.Kind }
