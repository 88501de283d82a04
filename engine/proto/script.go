package proto

import "tercet.dev/tercet/internal/limits"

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
func (c *Script) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Script) layout(f coder) coder { return f.tail(&c.Request) }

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
func (c *ScriptEffects) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *ScriptEffects) layout(f coder) coder {
	f = f.uvarint(&c.Position).stamp(&c.At).uvarint(&c.Rows, &c.Streams)
	f = f.require(c.Streams <= limits.TopicsMax).flags(&c.Listed).watches(&c.Reads).view(&c.Writes).view(&c.Reply)
	for writes := NewReader(c.Writes); f.decoding && len(writes.Rest) > 0; {
		cmd := writes.Bytes()
		f = f.require(len(cmd) >= 2 && scriptWrite(Kind(cmd[0])))
	}
	return f
}

// DecodeScriptEffects reads the body of a ScriptEffects, and fails r if it has a command that scripts cannot write.
func DecodeScriptEffects(r *Reader) Command { return decodeLayout[ScriptEffects](r) }

func scriptWrite(k Kind) bool {
	return k == CmdCall || k == CmdStreamAdd || k == CmdStreamTrim || k == CmdStreamDelete
}
