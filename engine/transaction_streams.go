package engine

import (
	"encoding/binary"

	"tercet.dev/tercet/engine/internal/keys"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/kv"
)

// A transaction replicates the headers of streams as rows, and their contents as a list of changes, each with its length:
//
//	command  1 | stream command
//	drop     2 | name
//	expire   3 | name | cluster ms | wall ms
//	move     4 | from | to
//	copy     5 | from | to
//	flush    6 | database u8
const (
	changeCommand = 1 + iota
	changeDrop
	changeExpire
	changeMove
	changeCopy
	changeFlush
)

// streamRecorder is the kv.Streams of a speculation. It takes the engine's lock for streams, and records the changes for a Transaction.
type streamRecorder struct {
	s       *Speculation
	streams kv.Streams
}

func (r *streamRecorder) change(encoded []byte, f func() error) error {
	err := r.s.locked(f)
	if t := r.s.txn; t != nil && err == nil {
		t.addChange(encoded)
	}
	return err
}

func appendName(b []byte, key kv.Key) []byte {
	return codec.AppendBytes(b, kv.Qualify(key.DB, key.Name))
}

// DropStream implements kv.Streams. Here and below, an error has ended the speculation.
func (r *streamRecorder) DropStream(db int, key []byte) {
	_ = r.change(appendName([]byte{changeDrop}, kv.Key{DB: db, Name: key}), func() error { r.streams.DropStream(db, key); return nil })
}

// ExpireStream implements kv.Streams.
func (r *streamRecorder) ExpireStream(db int, key []byte, expiry kv.Expiry) {
	encoded := codec.AppendVarint(codec.AppendVarint(appendName([]byte{changeExpire}, kv.Key{DB: db, Name: key}), expiry.At), expiry.Wall)
	_ = r.change(encoded, func() error { r.streams.ExpireStream(db, key, expiry); return nil })
}

// MoveStream implements kv.Streams.
func (r *streamRecorder) MoveStream(from, to kv.Key) error {
	return r.change(appendName(appendName([]byte{changeMove}, from), to), func() error { return r.streams.MoveStream(from, to) })
}

// CopyStream implements kv.Streams.
func (r *streamRecorder) CopyStream(from, to kv.Key) error {
	return r.change(appendName(appendName([]byte{changeCopy}, from), to), func() error { return r.streams.CopyStream(from, to) })
}

// FlushStreams implements kv.Streams.
func (r *streamRecorder) FlushStreams(db int) {
	_ = r.change([]byte{changeFlush, byte(db)}, func() error { r.streams.FlushStreams(db); return nil })
}

func appendCommandChange(b, cmd []byte) []byte {
	return append(append(binary.AppendUvarint(b, uint64(len(cmd)+1)), changeCommand), cmd...)
}

// applyStreamChanges applies the changes, which end at offset end of the entry, without touching the headers.
func applyStreamChanges(sh *shard.Shard, changes []byte, end uint32) (err error) {
	m := (*keys.Mirror)(sh)
	for list := proto.NewReader(changes); len(list.Rest) > 0 && err == nil; {
		r := proto.NewReader(list.Bytes())
		switch r.Byte() {
		case changeCommand:
			if len(r.Rest) > 0 && proto.Kinds[r.Rest[0]].InExec && !proto.KeyCommand(proto.Kind(r.Rest[0])) {
				m.Follow(func(sh *shard.Shard) {
					err = command(sh, r.Rest, end-uint32(len(list.Rest)+len(r.Rest)), new(proto.Result))
				})
			}
		case changeDrop:
			m.DropStream(kv.Split(r.Bytes()))
		case changeExpire:
			if name := r.Bytes(); sh.Topics.ByName[string(name)] != nil {
				db, key := kv.Split(name)
				m.ExpireStream(db, key, kv.Expiry{At: r.Varint(), Wall: r.Varint()})
			}
		case changeMove: // the leader has already validated moves and copies
			_ = m.MoveStream(store.KeyOf(r.Text()), store.KeyOf(r.Text()))
		case changeCopy:
			_ = m.CopyStream(store.KeyOf(r.Text()), store.KeyOf(r.Text()))
		case changeFlush:
			m.FlushStreams(int(r.UpTo(kv.Databases - 1)))
		}
	}
	return err
}
