package rowsync

import (
	"encoding/binary"
	"errors"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/internal/codec"
)

const (
	askSpans = iota
	askRows
)

const (
	// A span ends with the row that takes it to spanBytes.
	spanBytes = 16 << 10
	// scanBytes limits the rows that one request for spans reads.
	scanBytes = 16 << 20
	// windowBytes limits a response, which shares a connection with clients' requests.
	windowBytes = 1 << 20
)

// digest is the size of some encoded rows, and the sum of their checksums.
type digest struct{ size, sum uint64 }

func (d *digest) add(row []byte) { d.size, d.sum = d.size+uint64(len(row)), d.sum+xxhash.Sum64(row) }

// scanner reads encoded rows.
type scanner struct {
	it  lsm.Iterator
	row []byte
}

func (s *scanner) seek(from []byte) bool {
	if len(from) == 0 {
		return s.it.First()
	}
	return s.it.SeekGE(from)
}

// scan visits the rows in [from, to) until visit returns false.
func (s *scanner) scan(from, to []byte, visit func(key, row []byte) bool) error {
	for ok := s.seek(from); ok && before(s.it.Key(), to); ok = s.it.Next() {
		value, err := s.it.ValueAndErr()
		if err != nil {
			return err
		}
		s.row = codec.AppendBytes(codec.AppendBytes(s.row[:0], s.it.Key()), value)
		if !visit(s.it.Key(), s.row) {
			break
		}
	}
	return s.it.Error()
}

func before(key, bound []byte) bool { return len(bound) == 0 || string(key) < string(bound) }

// Serve answers a request of Pull.
func Serve(db lsm.Reader, request []byte) (response []byte, err error) {
	it, err := db.NewIter(nil)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	s, r := scanner{it: it}, codec.Reader{Rest: request}
	if r.UpTo(askRows) == askSpans {
		response, err = s.spans(r.Bytes())
		return response, errors.Join(err, r.Err())
	}
	for skip := r.Uvarint(); len(r.Rest) > 0 && !r.Failed && err == nil; {
		err = s.scan(r.Bytes(), r.Bytes(), func(_, row []byte) bool {
			skipped := min(skip, uint64(len(row)))
			skip, row = skip-skipped, row[skipped:]
			response = append(response, row[:min(len(row), windowBytes-len(response))]...)
			return len(response) < windowBytes
		})
	}
	return response, errors.Join(err, r.Err())
}

// spans describes the next spans.
func (s *scanner) spans(from []byte) (response []byte, err error) {
	var d digest
	scanned, full := uint64(0), false
	end := func(to []byte) {
		response = binary.AppendUvarint(codec.AppendBytes(response, to), d.size)
		response = binary.LittleEndian.AppendUint64(response, d.sum)
		scanned, d = scanned+d.size, digest{}
		full = scanned >= scanBytes || len(response) >= windowBytes
	}
	err = s.scan(from, nil, func(key, row []byte) bool {
		if d.size >= spanBytes {
			end(key)
		}
		d.add(row)
		return !full
	})
	if !full {
		end(nil)
	}
	return response, err
}
