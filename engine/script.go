package engine

import (
	"encoding/binary"
	"math"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/kv"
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

func decodeScript(r *reader) Command { return &Script{Request: r.Take(uint64(len(r.Rest)))} }

// ScriptRequest returns the Request of an encoded Script.
func ScriptRequest(cmd []byte) []byte { return cmd[2:] }

func refuseScript(_ *shardState, _ reader, _ uint32, res *Result) error {
	res.Code = errs.BadRequest
	return nil
}

// scriptEffects holds the reads, writes and reply of one request's scripts. If the keys that they read are unchanged, Apply performs the
// writes and returns reply. Otherwise it changes nothing and sets Result.Parked, so that the leader can reuse the sequence number.
//
//	position | cluster ms | wall ms | rows | streams | listed u8 | n | (name, version) × n | writes | reply
type scriptEffects struct {
	// position is the number of earlier effects from the same speculation. All of them must have been applied in this entry.
	position uint64
	// at is the time at which the scripts ran, and at which their data commands are applied.
	at Stamp
	// listed is set if a script listed or counted keys. The keyspace's hash at the start of this entry must then equal rows.
	listed bool
	rows   uint64
	// streams is how many streams the writes create.
	streams uint64
	// reads are the keys that no earlier effects of the speculation have read, with their keyVersion.
	reads []Watch
	// writes are length-prefixed commands.
	writes []byte
	reply  []byte
}

func (c *scriptEffects) Kind() Kind { return CmdScriptEffects }

func (c *scriptEffects) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdScriptEffects), commandVersion)
	for _, n := range [...]uint64{c.position, uint64(c.at.Cluster), uint64(c.at.Wall), c.rows, c.streams} {
		b = binary.AppendUvarint(b, n)
	}
	b = binary.AppendUvarint(codec.AppendBool(b, c.listed), uint64(len(c.reads)))
	for _, w := range c.reads {
		b = binary.AppendUvarint(codec.AppendBytes(b, w.Key), w.Version)
	}
	return codec.AppendBytes(codec.AppendBytes(b, c.writes), c.reply)
}

func decodeScriptEffects(r *reader) Command {
	c := &scriptEffects{position: r.Uvarint(), at: Stamp{Cluster: int64(r.UpTo(1 << 60)), Wall: int64(r.UpTo(1 << 60))}, rows: r.Uvarint(),
		streams: r.UpTo(limits.TopicsMax), listed: r.Bool(), reads: r.execWatches(), writes: r.Bytes(), reply: r.Bytes()}
	for writes := newReader(c.writes); len(writes.Rest) > 0; {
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

// keyVersion returns a number that changes whenever a key does, and 0 for a missing key. Unlike WATCH, a script does not care
// whether a missing key has existed in between.
func keyVersion(ts *topicState, k *kv.Keyspace, key kv.Key) (version uint64, expiresAt int64) {
	stat, err := k.Stat(key)
	mustRead(err)
	switch stat.Kind {
	case kv.KindNone:
		return 0, 0
	case kv.KindStream:
		stat.Version = ts.topics[kv.Qualify(key.DB, key.Name)].changed
	}
	return stat.Version + 1, stat.Expiry.At
}

// upToDate reports whether everything that the scripts read is unchanged, so that their effects are still valid.
func upToDate(sh *shardState, k *kv.Keyspace, c *scriptEffects) bool {
	if c.position != sh.effectsApplied || c.listed && c.rows != sh.rowsBefore || c.streams > 0 && len(sh.Topics.topics)+int(c.streams) > limits.TopicsMax {
		return false
	}
	for _, read := range c.reads {
		version, expiresAt := keyVersion(sh.Topics, k, keyOf(read.Key))
		if version != read.Version || expiresAt != 0 && expiresAt <= sh.stamp.Cluster {
			return false
		}
	}
	return true
}

func applyScriptEffects(sh *shardState, r reader, end uint32, res *Result) error {
	c := decodeScriptEffects(&r).(*scriptEffects)
	if r.Err() != nil || sh.level < feature.Level3 {
		res.Code = errs.BadRequest
		return nil
	}
	k := sh.Keyspace.keyspaceAt(0, c.at.Cluster)
	k.Wall, k.Room = c.at.Wall, math.MaxInt
	if !upToDate(sh, k, c) {
		res.Code, res.Parked = errs.KeyChanged, true
		return nil
	}
	sh.effectsApplied++
	end -= uint32(codec.UvarintLen(uint64(len(c.reply))) + len(c.reply))
	for writes := newReader(c.writes); len(writes.Rest) > 0; {
		cmd := writes.Bytes()
		var err error
		if Kind(cmd[0]) == CmdCall {
			err = applyCallOn(sh.storeState, k, cmd)
		} else {
			err = command(sh, cmd, end-uint32(len(writes.Rest)+len(cmd)), new(Result))
		}
		if err != nil {
			return err
		}
	}
	res.Stream = &StreamResult{Value: append([]byte{}, c.reply...)}
	return nil
}

// applyCallOn applies an encoded Call to a keyspace, and discards its reply.
func applyCallOn(st *storeState, k *kv.Keyspace, encoded []byte) error {
	decoded, err := DecodeCommand(encoded)
	if err == nil {
		c := decoded.(*Call)
		var cmd *kv.Command
		if cmd, err = callable(st.level, c.Args, true); err == nil {
			k.DB = int(c.DB)
			if _, err = k.Run(cmd, c.Args); errs.CodeOf(err) == errs.Internal {
				return err
			}
		}
	}
	return nil
}
