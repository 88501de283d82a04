package scripting

import (
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
)

// This file encodes the request that a connection sends to the leader's script runner, and the response. Both travel between nodes, and
// responses are also stored in the Raft log, so the formats may only be extended at the end. A unit is one script, or one transaction with
// scripts; a step is one script or command in it; n is a count.
//
//	request   version=1 | databases | user | rules | n | source × n | unit*
//	unit      flags (1 transaction, 2 RESP3, 4 tracked, 8 logged, 16 after PUBLISH) | if logged: n, receipt × n | n | (key, version) × n | n | step × n
//	step      database u8 | read-only u8 | SHA-1, empty for a command | number of keys | n | argument × n
//	response  sources needed u8 | outcome*
//	outcome   state u8 | n | encoded kv.Value × n | n | (kind u8, n, argument × n) × n
const scriptRequestVersion = 1

// shaLength is the length of a SHA-1 in hexadecimal.
const shaLength = 40

// scriptRequest asks the leader to run consecutive scripts and transactions of one connection.
type scriptRequest struct {
	databases int64
	// user and rules are the caller's ACL user, which the leader may not know.
	user, rules []byte
	sources     [][]byte
	// units holds the scripts and transactions, encoded back to back.
	units []byte
}

// Unit is the unit of atomic execution: one script, or a transaction that contains one.
type Unit struct {
	Transaction, V3 bool
	// Tracked asks for NoteUntracked.
	Tracked bool
	// Logged sends the unit's messages through the log, and Receipts has one for each step that is a
	// PUBLISH. afterPublish is set if a plain PUBLISH lies between the previous unit and this one.
	Logged, afterPublish bool
	Receipts             []uint64
	Watches              []proto.Watch
	Steps                []Step
}

// Step is a script, or another command of a transaction.
type Step struct {
	db       uint8
	readOnly bool
	sha      string
	// keys is how many of the leading args are a script's keys.
	keys int
	// args are a script's keys and arguments, or a command's name and arguments.
	args [][]byte
}

// Outcome is the result of one script, or of one transaction that contains a script.
type Outcome struct {
	State State
	// Replies has one reply per script or command, or only the error if the script or transaction was aborted.
	Replies [][]byte
	Notes   []Note
}

// State says how a unit has ended.
type State uint8

const (
	Ran State = iota
	WatchFailed
	// Aborted means that the script or transaction failed and wrote nothing.
	Aborted
)

// Note is a side effect of a script, which the caller's node carries out once the script has committed.
type Note struct {
	Kind NoteKind
	Args [][]byte
}

// NoteKind is the kind of a side effect.
type NoteKind uint8

const (
	// NotePublish and NoteShardPublish record a PUBLISH or SPUBLISH of a unit that is not Logged, with a channel and a message.
	NotePublish NoteKind = iota
	NoteShardPublish
	// NoteDenied records a denied command for ACL LOG, with the reason and the denied object.
	NoteDenied
	// NoteAudit records for the audit log the name and keys of a command that removed stream entries.
	NoteAudit
	// NoteUntracked records a command and a key that it read, which the script has not declared.
	NoteUntracked
	// NoteLogged says that the unit has logged messages, and has two empty arguments. NoteLoggedLarge is added for each
	// large one, with its command and channel.
	NoteLogged
	NoteLoggedLarge
)

func appendList(b []byte, list [][]byte) []byte {
	size := binary.MaxVarintLen32
	for _, item := range list {
		size += binary.MaxVarintLen32 + len(item)
	}
	b = binary.AppendUvarint(codec.Grow(b, size), uint64(len(list)))
	for _, item := range list {
		b = codec.AppendBytes(b, item)
	}
	return b
}

func readList(r *codec.Reader) [][]byte { return readListInto(r, [][]byte{}) }

// readListInto reads a list into the capacity of an empty one.
func readListInto(r *codec.Reader, list [][]byte) [][]byte {
	n := r.Count(1)
	list = slices.Grow(list, n)[:n]
	for i := range list {
		list[i] = r.Bytes()
	}
	return list
}

func (q *scriptRequest) appendTo(b []byte) []byte {
	b = append(b, scriptRequestVersion, byte(q.databases))
	b = codec.AppendBytes(codec.AppendBytes(b, q.user), q.rules)
	return codec.Append(appendList(b, q.sources), q.units)
}

func readScriptRequest(b []byte) (q scriptRequest, ok bool) {
	r := codec.Reader{Rest: b}
	ok = r.Byte() == scriptRequestVersion
	q = scriptRequest{databases: int64(r.UpTo(kv.Databases)), user: r.Bytes(), rules: r.Bytes(), sources: readList(&r)}
	q.units = r.Rest
	return q, ok && !r.Failed
}

func (u *Unit) appendTo(b []byte) []byte {
	var flags byte
	if u.Transaction {
		flags |= 1
	}
	if u.V3 {
		flags |= 2
	}
	if u.Tracked {
		flags |= 4
	}
	if u.Logged {
		flags |= 8
	}
	if u.afterPublish {
		flags |= 16
	}
	b = append(b, flags)
	if u.Logged {
		b = binary.AppendUvarint(b, uint64(len(u.Receipts)))
		for _, receipt := range u.Receipts {
			b = binary.AppendUvarint(b, receipt)
		}
	}
	b = binary.AppendUvarint(b, uint64(len(u.Watches)))
	for _, w := range u.Watches {
		b = binary.AppendUvarint(codec.AppendBytes(b, w.Key), w.Version)
	}
	b = binary.AppendUvarint(b, uint64(len(u.Steps)))
	for i := range u.Steps {
		s := &u.Steps[i]
		b = codec.AppendBytes(codec.AppendBool(append(b, s.db), s.readOnly), s.sha)
		b = appendList(binary.AppendUvarint(b, uint64(s.keys)), s.args)
	}
	return b
}

// unitBuffer has room for a typical decoded unit.
type unitBuffer struct {
	steps   [1]Step
	scripts [1]*cachedScript
	args    [64][]byte
}

func readScriptUnit(r *codec.Reader, b *unitBuffer) Unit {
	flags := r.Flags(5)
	u := Unit{Transaction: flags&1 != 0, V3: flags&2 != 0, Tracked: flags&4 != 0, Logged: flags&8 != 0, afterPublish: flags&16 != 0}
	if u.Logged {
		for range r.Count(1) {
			u.Receipts = append(u.Receipts, r.Uvarint())
		}
	}
	for range r.Count(2) {
		u.Watches = append(u.Watches, proto.Watch{Key: r.Text(), Version: r.Uvarint()})
	}
	n, room := r.Count(5), b.args[:0]
	u.Steps = slices.Grow(b.steps[:0], n)[:n]
	for i := range u.Steps {
		s := Step{db: uint8(r.UpTo(kv.Databases - 1)), readOnly: r.Bool(), sha: argv.View(r.Bytes()), keys: int(r.UpTo(1 << 30))}
		s.args = readListInto(r, room)
		s.args, room = slices.Clip(s.args), s.args[len(s.args):]
		if s.keys > len(s.args) || s.sha == "" && len(s.args) == 0 {
			r.Fail()
		}
		u.Steps[i] = s
	}
	return u
}

func (o *Outcome) appendTo(b []byte) []byte {
	return appendNotes(appendList(append(b, byte(o.State)), o.Replies), o.Notes)
}

// appendRan appends the header of the encoded result of a script or transaction that completed with n replies. The caller must then call
// appendReply n times, and appendNotes.
func appendRan(b []byte, n int) []byte {
	return binary.AppendUvarint(append(b, byte(Ran)), uint64(n))
}

// appendReply appends a length-prefixed reply to b without an intermediate copy, because a reply can be very large. size must be
// reply.Size().
func appendReply(b []byte, reply *kv.Value, size int) []byte {
	return reply.AppendTo(binary.AppendUvarint(codec.Grow(b, binary.MaxVarintLen32+size), uint64(size)))
}

func appendNotes(b []byte, notes []Note) []byte {
	b = binary.AppendUvarint(b, uint64(len(notes)))
	for _, n := range notes {
		b = appendList(append(b, byte(n.Kind)), n.Args)
	}
	return b
}

func readUnitOutcome(r *codec.Reader) Outcome {
	o := Outcome{State: State(r.UpTo(uint64(Aborted))), Replies: readList(r)}
	for range r.Count(2) {
		n := Note{Kind: NoteKind(r.Byte()), Args: readList(r)}
		if len(n.Args) < 2 {
			r.Fail()
		}
		o.Notes = append(o.Notes, n)
	}
	if o.State == Aborted && len(o.Replies) != 1 {
		r.Fail()
	}
	return o
}

// Outcomes decodes a whole response.
func Outcomes(response []byte) (outcomes []Outcome) {
	r := codec.Reader{Rest: response}
	for r.Bool(); len(r.Rest) > 0 && !r.Failed; {
		o := readUnitOutcome(&r)
		if r.Failed {
			o = abortedUnit(render.ErrUnknownOutcome)
		}
		outcomes = append(outcomes, o)
	}
	return outcomes
}

// abortedUnit returns the outcome of a script or transaction that ends with an error reply and has written nothing.
func abortedUnit(text string) Outcome {
	return Outcome{State: Aborted, Replies: [][]byte{[]byte(text)}}
}

// Results converts the replies of a script or transaction with n commands to engine results. A missing reply becomes "outcome unknown".
func (o *Outcome) Results(n int) []proto.ExecResult {
	results := make([]proto.ExecResult, n)
	for i := range results {
		if i < len(o.Replies) {
			results[i].Result.Stream = &proto.StreamResult{Value: o.Replies[i]}
		} else {
			results[i].Result.Code = errs.OutcomeUnknown
		}
	}
	return results
}
