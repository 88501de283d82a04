package rowbuf

import (
	"bytes"
	"encoding/binary"
	"io"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/codec"
)

// A delta is the replicated form of changed rows: a sequence of length-prefixed keys and values. An empty value deletes the row. An empty
// key deletes all rows that have the value as their prefix.

// appendRow appends a changed row to a delta. A nil value is a deletion.
func appendRow(delta []byte, key string, value []byte) []byte {
	return codec.AppendBytes(codec.AppendBytes(delta, key), value)
}

// Encode writes the rows that a transaction changed to w.
func Encode(t *kv.Transaction, w io.Writer) error { return encode(t, w, func(string) {}) }

// Drain writes the rows that a transaction changed to w, freeing each as it goes, so that the leader does not hold them twice.
func Drain(t *kv.Transaction, w io.Writer) error { return encode(t, w, t.Release) }

func encode(t *kv.Transaction, w io.Writer, written func(key string)) (err error) {
	var head []byte
	add := func(key string, value []byte) bool {
		head = binary.AppendUvarint(codec.AppendBytes(head[:0], key), uint64(len(value)))
		if _, err = w.Write(head); err == nil {
			_, err = w.Write(value)
		}
		return err == nil
	}
	dropped := outermost(t.Dropped())
	for _, prefix := range dropped {
		if !add("", []byte(prefix)) {
			return err
		}
	}
	t.KeyChanges(func(key string, value []byte) bool {
		defer written(key)
		return cover(dropped, key) || add(key, value)
	})
	return err
}

// EncodeCounters appends to a delta the counter rows that a transaction has changed. Each new value is the counter's value in current plus
// the transaction's change.
func EncodeCounters(delta []byte, t *kv.Transaction, current kv.RowReader) ([]byte, error) {
	dropped := outermost(t.Dropped())
	err := t.CounterChanges(current, func(key string, value []byte) {
		if !cover(dropped, key) {
			delta = appendRow(delta, key, value)
		}
	})
	return delta, err
}

// Writer receives the row writes and deletions decoded from a transaction's delta.
type Writer interface {
	Set(key, value []byte)
	Delete(key []byte)
	Drop(prefix []byte)
}

// Decode passes the complete rows at the start of a delta to w, unless w is nil, and returns the remaining bytes. It copies the values.
func Decode(delta []byte, w Writer) (rest []byte) {
	for r := (codec.Reader{Rest: delta}); len(delta) > 0; delta = r.Rest {
		switch key, value := r.Bytes(), r.Bytes(); {
		case r.Failed || len(key)+len(value) == 0:
			return delta
		case w == nil:
		case len(key) == 0:
			w.Drop(value)
		case len(value) == 0:
			w.Delete(key)
		default:
			w.Set(key, bytes.Clone(value))
		}
	}
	return nil
}
