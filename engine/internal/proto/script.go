package proto

import (
	"encoding/binary"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/limits"
)

// The command kinds for scripts. The engine does not run scripts: the leader runs them on a Speculation and proposes their effects.
const (
	CmdScript        Kind = 100
	CmdScriptEffects Kind = 101
)

// Script asks the leader to run scripts. It is never logged, and Apply rejects it. The leader either replies directly or proposes the
// scripts' effects under this command's sequence number. Result.Stream.Value is the reply.
type Script struct {
	// Request is opaque to the engine. It extends to the end of the encoded command.
	Request []byte
}

// Kind implements Command.
func (c *Script) Kind() Kind { return CmdScript }

// AppendTo implements Command.
func (c *Script) AppendTo(b []byte) []byte {
	return append(append(b, byte(CmdScript), commandVersion), c.Request...)
}

func decodeScript(r *Reader) Command { return &Script{Request: r.Take(uint64(len(r.Rest)))} }

// ScriptRequest returns the Request of an encoded Script.
func ScriptRequest(cmd []byte) []byte { return cmd[2:] }

// ScriptEffects holds the reads, writes and reply of one request's scripts. If the keys that they read are unchanged, Apply performs the
// writes and returns Reply. Otherwise it changes nothing and sets Result.Parked, so that the leader can reuse the sequence number.
//
//	position | cluster ms | wall ms | rows | streams | listed u8 | n | (name, version) × n | writes | reply
type ScriptEffects struct {
	// Position is the number of earlier ScriptEffects commands from the same speculation. This command applies only if all of them were
	// applied in the same log entry.
	Position uint64
	// At is the time at which the scripts ran, and at which their data commands are applied.
	At Stamp
	// Listed is set if a script listed or counted keys. The keyspace's hash at the start of this entry must then equal Rows.
	Listed bool
	Rows   uint64
	// Streams is how many streams the writes create.
	Streams uint64
	// Reads are the keys that the scripts read, with their versions, except those in an earlier ScriptEffects of the same speculation.
	Reads []Watch
	// Writes are length-prefixed commands.
	Writes []byte
	Reply  []byte
}

// Kind implements Command.
func (c *ScriptEffects) Kind() Kind { return CmdScriptEffects }

// AppendTo implements Command.
func (c *ScriptEffects) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdScriptEffects), commandVersion)
	for _, n := range [...]uint64{c.Position, uint64(c.At.Cluster), uint64(c.At.Wall), c.Rows, c.Streams} {
		b = binary.AppendUvarint(b, n)
	}
	b = binary.AppendUvarint(codec.AppendBool(b, c.Listed), uint64(len(c.Reads)))
	for _, w := range c.Reads {
		b = binary.AppendUvarint(codec.AppendBytes(b, w.Key), w.Version)
	}
	return codec.AppendBytes(codec.AppendBytes(b, c.Writes), c.Reply)
}

// DecodeScriptEffects reads the body of a ScriptEffects, and fails r if it has a command that scripts cannot write.
func DecodeScriptEffects(r *Reader) Command {
	c := &ScriptEffects{Position: r.Uvarint(), At: Stamp{Cluster: int64(r.UpTo(1 << 60)), Wall: int64(r.UpTo(1 << 60))}, Rows: r.Uvarint(),
		Streams: r.UpTo(limits.TopicsMax), Listed: r.Bool(), Reads: r.ExecWatches(), Writes: r.Bytes(), Reply: r.Bytes()}
	for writes := NewReader(c.Writes); len(writes.Rest) > 0; {
		if cmd := writes.Bytes(); len(cmd) < 2 || !scriptWrite(Kind(cmd[0])) {
			r.Fail()
			break
		}
	}
	return c
}

func scriptWrite(k Kind) bool {
	return k == CmdCall || k == CmdStreamAdd || k == CmdStreamTrim || k == CmdStreamDelete
}
