package rowsync

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/internal/codec"
)

const (
	// pointDeletesMax is how many adjacent rows are deleted one by one. More take a range deletion.
	pointDeletesMax = 16
	// rowOverhead is roughly what a row takes in a table beyond its size in a batch.
	rowOverhead = 16
)

// span is a range of the sender's rows.
type span struct {
	from, to []byte
	digest
}

type puller struct {
	ask func(request []byte) ([]byte, error)
	// old reads the rows as they were before the pull.
	old   scanner
	batch lsm.Batch
	// need counts the bytes to write. Once it exceeds room, the rest is only estimated.
	need, room, fetched int64
	// want describes all spans so far.
	want digest
}

// Pull makes db equal to the database that ask passes to Serve, verifies that, and returns the size
// of the rows that it has fetched. It returns an *integrity.RoomError instead of writing more than
// room bytes. After any error, db has a mixture of old and new rows.
func Pull(db lsm.DB, ask func(request []byte) ([]byte, error), room int64) (fetched int64, err error) {
	it, err := db.NewIter(nil)
	if err != nil {
		return 0, err
	}
	p := puller{ask: ask, old: scanner{it: it}, batch: db.NewBatch(), room: room}
	defer func() { err = cmp.Or(err, it.Close(), p.batch.Close()) }()
	for from := []byte(nil); ; {
		if from, err = p.round(from); err != nil {
			return 0, err
		}
		if len(from) == 0 {
			break
		}
	}
	if err := integrity.CheckRoom(p.need, room); err != nil {
		return 0, err
	}
	return p.fetched, verify(db, p.want)
}

// round handles the spans of one response, and returns where the next begin.
func (p *puller) round(from []byte) (next []byte, err error) {
	response, err := p.ask(codec.AppendBytes([]byte{askSpans}, from))
	if err != nil {
		return nil, err
	}
	var (
		changed []span
		size    uint64
	)
	for r := (codec.Reader{Rest: response}); ; {
		s := span{from, r.Bytes(), digest{r.Uvarint(), r.Uint64()}}
		if r.Failed || !before(s.from, s.to) {
			return nil, codec.ErrMalformed
		}
		from, p.want = s.to, digest{p.want.size + s.size, p.want.sum + s.sum}
		var have digest
		err := p.old.scan(s.from, s.to, func(_, row []byte) bool {
			have.add(row)
			return have.size <= s.size
		})
		if err == nil && have != s.digest {
			if size+s.size > windowBytes {
				err = p.replace(changed, size)
				changed, size = nil, 0
			}
			changed, size = append(changed, s), size+s.size
		}
		if err != nil {
			return nil, err
		}
		if len(r.Rest) == 0 {
			return from, p.replace(changed, size)
		}
	}
}

// replace fetches spans of that total size, and writes the rows that differ.
func (p *puller) replace(spans []span, size uint64) error {
	if p.need > p.room {
		p.need += int64(size)
		return nil
	}
	var rows []byte
	for uint64(len(rows)) < size {
		request := binary.AppendUvarint([]byte{askRows}, uint64(len(rows)))
		for _, s := range spans {
			request = codec.AppendBytes(codec.AppendBytes(request, s.from), s.to)
		}
		window, err := p.ask(request)
		if err != nil || len(window) == 0 {
			return cmp.Or(err, codec.ErrMalformed)
		}
		rows = append(rows, window...)
	}
	p.fetched += int64(size)
	defer p.batch.Reset()
	for _, s := range spans {
		if s.size > uint64(len(rows)) {
			return codec.ErrMalformed
		}
		if err := p.merge(s, rows[:s.size]); err != nil {
			return err
		}
		rows = rows[s.size:]
	}
	p.need += int64(p.batch.Len()) + rowOverhead*int64(p.batch.Count())
	if p.need > p.room {
		return nil
	}
	return p.batch.Commit(pebble.NoSync)
}

// merge adds the changes that give a span these rows to the batch, whose methods cannot fail.
func (p *puller) merge(s span, rows []byte) error {
	it, r := p.old.it, codec.Reader{Rest: rows}
	for p.old.seek(s.from); len(r.Rest) > 0 && !r.Failed; {
		key, value := r.Bytes(), r.Bytes()
		same := false
		p.deleteBefore(key)
		if it.Valid() && bytes.Equal(it.Key(), key) {
			old, err := it.ValueAndErr()
			if err != nil {
				return err
			}
			same = bytes.Equal(old, value)
			it.Next()
		}
		if !same {
			_ = p.batch.Set(key, value, nil)
		}
	}
	p.deleteBefore(s.to)
	return cmp.Or(it.Error(), r.Err())
}

// deleteBefore deletes the old rows from the iterator's position up to bound, and moves past them.
func (p *puller) deleteBefore(bound []byte) {
	it := p.old.it
	for n := 0; it.Valid() && before(it.Key(), bound); n++ {
		if n < pointDeletesMax {
			_ = p.batch.Delete(it.Key(), nil)
			it.Next()
			continue
		}
		from := bytes.Clone(it.Key())
		if len(bound) == 0 {
			if !it.Last() {
				return
			}
			bound = append(bytes.Clone(it.Key()), 0)
		}
		_ = p.batch.DeleteRange(from, bound, nil)
		it.SeekGE(bound)
	}
}

func verify(db lsm.DB, want digest) (err error) {
	it, err := db.NewIter(nil)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	var have digest
	err = (&scanner{it: it}).scan(nil, nil, func(_, row []byte) bool {
		have.add(row)
		return true
	})
	if err == nil && have != want {
		err = errors.New("the rows differ from the sender's after the transfer")
	}
	return err
}
