package store

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/proto"
)

// Get passes the row with that key to use, and reports whether the row exists. The row's bytes are valid only during the call.
func (st *Store) Get(key []byte, use func(row []byte) error) (found bool, err error) {
	row, closer, err := st.DB.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return false, nil
	}
	st.CheckRead(err)
	if err == nil {
		defer func() { _ = closer.Close() }() // Close only releases the row
		err = use(row)
	}
	return err == nil, rowFailure(key, err)
}

// rowFailure adds a row's key to err, which may be nil.
func rowFailure(key []byte, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("engine: row %x: %w", key, err)
}

// Scan visits all rows of a kind.
func (st *Store) Scan(kind byte, visit func(key, value []byte) error) (err error) {
	defer st.RecoverCorruption(&err)
	from, to := st.scanBounds(kind)
	return st.ScanRange(from, to, visit)
}

// ScanRange visits the rows with keys in [from, to), until visit returns an error. A nil bound is no bound.
func (st *Store) ScanRange(from, to []byte, visit func(key, value []byte) error) (err error) {
	c := st.Cursor(from, to)
	defer c.Close(&err)
	for ok := c.First(); ok; ok = err == nil && c.Next() {
		if value := c.Value(); c.err == nil {
			err = rowFailure(c.Key(), visit(c.Key(), value))
		}
	}
	return err
}

// SweepExpiries deletes the rows of an expiry index from the last swept tick up to tick upto, and reports whether there were any. It calls
// expired with the topic and the number that follow the tick in each row's key.
func (st *Store) SweepExpiries(batch lsm.Batch, kind byte, upto int64, expired func(topic, number uint64)) (found bool, err error) {
	from, to := st.Key(kind, uint64(st.Swept)), st.Key(kind, uint64(upto)+1)
	err = st.ScanRange(from, to, func(key, _ []byte) error {
		topic, _ := KeyPart(key, 1)
		number, ok := KeyPart(key, 2)
		if !ok {
			return proto.ErrMalformed
		}
		found = true
		expired(topic, number)
		return nil
	})
	if found {
		_ = batch.DeleteRange(from, to, nil) // a write to an in-memory batch cannot fail
	}
	return found, err
}

// A Cursor moves over a range of rows. Its methods that move report whether it is then at a row. Pebble's iterator forgets a read error at
// the next seek; a Cursor keeps the first one, finds no row after it, and reports it from Close.
type Cursor struct {
	st  *Store
	it  lsm.Iterator
	err error
}

// Cursor opens a cursor over the rows with keys in [from, to). The caller must defer Close.
func (st *Store) Cursor(from, to []byte) Cursor {
	it, err := st.DB.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to})
	return Cursor{st, it, err}
}

// Close releases the cursor. If a read has failed, it replaces *err by that error.
func (c *Cursor) Close(err *error) {
	if c.it != nil {
		_ = c.it.Close() // Close only repeats the last read's error
	}
	if c.err != nil {
		c.st.CheckRead(c.err)
		*err = fmt.Errorf("engine: reading rows: %w", c.err)
	}
}

// Err returns the first read error, for a caller that must not act on an incomplete read.
func (c *Cursor) Err() error { return c.err }

func (c *Cursor) moved(ok bool) bool {
	if !ok {
		c.err = c.it.Error()
	}
	return ok
}

// First moves to the first row.
func (c *Cursor) First() bool { return c.err == nil && c.moved(c.it.First()) }

// Next moves to the next row.
func (c *Cursor) Next() bool { return c.err == nil && c.moved(c.it.Next()) }

// Prev moves to the previous row.
func (c *Cursor) Prev() bool { return c.err == nil && c.moved(c.it.Prev()) }

// SeekGE moves to the first row whose key is at least key.
func (c *Cursor) SeekGE(key []byte) bool { return c.err == nil && c.moved(c.it.SeekGE(key)) }

// SeekLT moves to the last row whose key is below key.
func (c *Cursor) SeekLT(key []byte) bool { return c.err == nil && c.moved(c.it.SeekLT(key)) }

// Key returns the current row's key. It is valid until the cursor moves.
func (c *Cursor) Key() []byte { return c.it.Key() }

// Part returns the i-th 64-bit component of the current row's key.
func (c *Cursor) Part(i int) uint64 {
	part, _ := KeyPart(c.Key(), i)
	return part
}

// Value returns the current row's value, which is valid until the cursor moves. If the read fails it returns nil, which no row's parser
// accepts.
func (c *Cursor) Value() (value []byte) {
	if value, c.err = c.it.ValueAndErr(); c.err != nil {
		return nil
	}
	return value
}

// A RowReader decodes the value of a row that starts with RowVersion.
type RowReader struct {
	proto.Reader
	kind, version byte
}

// ReadRow returns a reader of a row's fields. If the row has another version, all fields are zero and Err says so.
func ReadRow(kind byte, row []byte) RowReader {
	r := RowReader{Reader: proto.NewReader(row), kind: kind}
	r.version = r.Byte()
	if r.version != RowVersion {
		r.Fail()
	}
	return r
}

// Err returns an error unless the row has a known version and was read to its end without a failure.
func (r *RowReader) Err() error {
	if r.version != RowVersion {
		return RowError(r.kind, r.version)
	}
	return r.Reader.Err()
}
