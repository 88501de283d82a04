package speculation

import (
	"encoding/binary"
	"io"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/commands/apply"
	"tercet.dev/tercet/engine/internal/storage/rowbuf"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/limits"
)

// streamRecorder is the kv.Streams of a speculation. It takes the engine's lock for streams, and records the changes for a Transaction.
type streamRecorder struct {
	s       *Speculation
	streams kv.Streams
}

func (r *streamRecorder) change(encoded []byte, f func() error) error {
	err := r.s.locked(f)
	if err == nil {
		r.s.txn.recordStreamChange(encoded)
	}
	return err
}

func appendName(b []byte, key kv.Key) []byte {
	return codec.AppendBytes(b, kv.Qualify(key.DB, key.Name))
}

// DropStream implements kv.Streams. Here and in the other methods that return nothing, an error is dropped because it has already ended the
// speculation.
func (r *streamRecorder) DropStream(db int, key []byte) {
	_ = r.change(appendName([]byte{apply.ChangeDrop}, kv.Key{DB: db, Name: key}), func() error { r.streams.DropStream(db, key); return nil })
}

// ExpireStream implements kv.Streams.
func (r *streamRecorder) ExpireStream(db int, key []byte, expiry kv.Expiry) {
	encoded := codec.AppendVarint(codec.AppendVarint(appendName([]byte{apply.ChangeExpire}, kv.Key{DB: db, Name: key}), expiry.At), expiry.Wall)
	_ = r.change(encoded, func() error { r.streams.ExpireStream(db, key, expiry); return nil })
}

// MoveStream implements kv.Streams.
func (r *streamRecorder) MoveStream(from, to kv.Key) error {
	return r.change(appendName(appendName([]byte{apply.ChangeMove}, from), to), func() error { return r.streams.MoveStream(from, to) })
}

// CopyStream implements kv.Streams.
func (r *streamRecorder) CopyStream(from, to kv.Key) error {
	return r.change(appendName(appendName([]byte{apply.ChangeCopy}, from), to), func() error { return r.streams.CopyStream(from, to) })
}

// FlushStreams implements kv.Streams.
func (r *streamRecorder) FlushStreams(db int) {
	_ = r.change([]byte{apply.ChangeFlush, byte(db)}, func() error { r.streams.FlushStreams(db); return nil })
}

// UsedAsStream implements kv.Streams.
func (r *streamRecorder) UsedAsStream(key kv.Key) (bool, error) { return r.streams.UsedAsStream(key) }

// StreamBytes implements kv.Streams.
func (r *streamRecorder) StreamBytes(key kv.Key, now int64) (int, error) {
	return r.streams.StreamBytes(key, now)
}

func appendCommandChange(b, cmd []byte) []byte {
	b = codec.Grow(b, binary.MaxVarintLen32+1+len(cmd))
	return append(append(binary.AppendUvarint(b, uint64(len(cmd)+1)), apply.ChangeCommand), cmd...)
}

// guardBytes bounds the size of the stream and group versions in the commit.
func (t *Transaction) guardBytes() int {
	if f := t.streamState.fork; f != nil {
		return f.guardBytes
	}
	return 0
}

// uploadsChanges reports whether the stream changes are uploaded with the rows.
func (t *Transaction) uploadsChanges() bool {
	return t.overlay.Level >= feature.Level5 && len(t.streamLog)+t.guardBytes() > limits.TransactionStreamBytesMax
}

// drainChanges writes the stream changes to the upload of the rows, and removes them from the commit.
func (t *Transaction) drainChanges(w io.Writer) error {
	r := codec.Reader{Rest: t.streamChanges()}
	t.streamLog, t.large = nil, nil
	for piece := r.Rest; len(piece) > 0; piece = r.Rest {
		for len(r.Rest) > 0 && len(piece)-len(r.Rest) < limits.PartBytes/8 {
			r.Bytes()
		}
		if err := rowbuf.WriteStreamChanges(w, piece[:len(piece)-len(r.Rest)]); err != nil {
			return err
		}
	}
	return nil
}
