package speculation

import (
	"encoding/binary"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/commands/apply"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// level3 is the commitFormat of feature level 3. A commit is a proto.ScriptEffects: the versions of
// the keys that were read, and the commands that wrote, which every replica runs again.
type level3 struct{ s *Speculation }

func (f *level3) start(s *Speculation, applied kv.RowReader) {
	f.s, s.rows = s, kv.NewScratch(applied)
	s.overlay.Rows, s.overlay.Room = s.rows, speculationReplyBytes
}

func (f *level3) recordRead(name string, key kv.Key) {
	s := f.s
	if s.sh.Store.Err() != nil {
		return
	}
	s.applied.Rows, s.applied.Now = s.sh.Keyspace.Rows, s.overlay.Now
	version, _ := apply.KeyVersion(s.sh.Topics, &s.applied, key)
	s.effects.Reads = append(s.effects.Reads, proto.Watch{Key: name, Version: version})
	s.readBytes += len(name) + 3 + binary.MaxVarintLen64
}

func (f *level3) recordCall(db int, args [][]byte, reply kv.Value) {
	f.recordCommand(&proto.Call{DB: uint8(db), Args: replicated(args, &reply)})
}

func (f *level3) recordCommand(c proto.Command) {
	s := f.s
	s.encoded = c.AppendTo(s.encoded[:0])
	s.effects.Writes = codec.AppendBytes(s.effects.Writes, s.encoded)
}

var errStreamsLevel = errs.New(errs.Unsupported,
	"in a script, this stream command needs feature level %d: upgrade all nodes, then run tercet cluster finalize",
	feature.Level4)

func (*level3) checkUse(u trait.Use) error {
	if !u.Level3 {
		return errStreamsLevel
	}
	return nil
}

func (f *level3) checkLimits() error {
	if f.s.Size() > limits.ScriptEffectsBytesMax || f.s.rows.Bytes() > limits.ScriptRowBytesMax {
		return errs.Of(errs.MessageTooLarge)
	}
	return nil
}

func (f *level3) hasWrites() bool { return len(f.s.effects.Writes) > 0 }
func (f *level3) replyRoom() int  { return limits.ScriptEffectsBytesMax - f.s.Size() }

// The recorded commands stand for their effects, and Speculation.Rollback truncates them. The
// format has no uploads and no work budget.

func (*level3) save()                             {}
func (*level3) rollback()                         {}
func (*level3) recordKeyChange()                  {}
func (*level3) recordStreamChange([]byte)         {}
func (*level3) needsUpload(*proto.StreamAdd) bool { return false }
func (*level3) spend(int)                         {}
func (*level3) work() int                         { return 0 }
func (*level3) backdated() bool                   { return false }

// Commit returns the command that applies the current request's effects and has reply as its
// result, and whether it adds data. The commands of a speculation must be proposed in their order,
// in one entry.
func (s *Speculation) Commit(reply []byte) (cmd []byte, stores bool) {
	s.effects.At, s.effects.Reply = s.now, reply
	cmd, stores = s.effects.AppendTo(make([]byte, 0, s.Size()+len(reply)+64)), s.stores
	s.effects = proto.ScriptEffects{Position: s.effects.Position + 1, Reads: s.effects.Reads[:0], Writes: s.effects.Writes[:0]}
	s.readBytes, s.stores = 0, false
	return cmd, stores
}

// replicated returns a deterministic command with the same effect as args: SPOP becomes SREM of the
// members in reply.
func replicated(args [][]byte, reply *kv.Value) [][]byte {
	if string(args[0]) != "spop" {
		return args
	}
	args = [][]byte{[]byte("srem"), args[1]}
	if reply.Type == kv.TypeBulk {
		return append(args, reply.Bytes)
	}
	for i := range reply.Items {
		args = append(args, reply.Items[i].Bytes)
	}
	return args
}

// speculationReplyBytes bounds the reply to one command of a speculation that is not a Transaction.
const speculationReplyBytes = 64 << 20
