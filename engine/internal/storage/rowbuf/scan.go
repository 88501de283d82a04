package rowbuf

import (
	"bytes"
	"cmp"
	"encoding/binary"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/kv"
)

// Scan implements kv.RowReader.
func (s *store) Scan(from, to []byte, visit func(key, value []byte) bool) error {
	_, err := s.Step(from, to, nil, visit)
	return err
}

// Step implements kv.RowReader.
func (s *store) Step(from, to []byte, skips *kv.Skips, visit func(key, value []byte) bool) (resume []byte, err error) {
	bounds := pebble.IterOptions{LowerBound: append(s.prefix, from...), UpperBound: append(s.prefix, to...)}
	if to == nil {
		bounds.UpperBound = kv.PrefixEnd(s.prefix)
	}
	if bytes.Compare(bounds.LowerBound, bounds.UpperBound) >= 0 {
		return nil, nil
	}
	it, err := s.source.NewIter(&bounds)
	if err != nil {
		return nil, err
	}
	defer func() { // deferred, because visit may panic
		if err = cmp.Or(err, it.Close()); err != nil {
			s.failed(err)
		}
	}()
	var strides strider
	if skips != nil {
		strides.begin(bounds.LowerBound, bounds.UpperBound)
	}
	counted, rows := 0, 0
	for state := it.SeekGEWithLimit(bounds.LowerBound, strides.limit); state != pebble.IterExhausted; state = it.NextWithLimit(strides.limit) {
		if state == pebble.IterAtLimit {
			steps := it.Stats().ForwardStepCount[pebble.InternalIterCall]
			deleted := max(steps-counted-rows, 0)
			if !skips.Take(deleted) {
				return strides.limit[len(s.prefix):], nil
			}
			strides.next(deleted)
			counted, rows = steps, 0
			continue
		}
		if strides.limit != nil && bytes.Compare(it.Key(), strides.limit) >= 0 { // Pebble may ignore a limit
			strides.limit = nil
		}
		value, err := it.ValueAndErr()
		rows++
		if err != nil || !visit(it.Key()[len(s.prefix):], value) {
			return nil, err
		}
	}
	return nil, nil
}

// Pebble passes any number of tombstones in one call, unless it is given a key at which to pause. A strider chooses such keys, at
// distances that double while they have few tombstones. That bounds each call where keys are spread evenly, as hashes are.
type strider struct {
	// limit is nil for the last stride. Its last 8 bytes are a number, which grows by stride until end.
	limit       []byte
	stride, end uint64
}

// firstStrideShift makes the first stride a millionth of the range.
const firstStrideShift = 20

func (s *strider) begin(from, to []byte) {
	shared := 0
	for shared < len(from) && from[shared] == to[shared] {
		shared++
	}
	var end [8]byte
	copy(end[:], to[shared:])
	s.limit, s.end = make([]byte, shared+8), binary.BigEndian.Uint64(end[:])
	copy(s.limit, from)
	s.stride = (s.end-binary.BigEndian.Uint64(s.limit[shared:]))>>(firstStrideShift+1) + 1
	s.next(0)
}

// next ends a stride that had so many tombstones.
func (s *strider) next(deleted int) {
	if deleted < int(kv.StepSkips/8) {
		s.stride += min(s.stride, s.end-s.stride)
	}
	number := s.limit[len(s.limit)-8:]
	if at := binary.BigEndian.Uint64(number); s.end-at > s.stride {
		binary.BigEndian.PutUint64(number, at+s.stride)
	} else {
		s.limit = nil
	}
}
