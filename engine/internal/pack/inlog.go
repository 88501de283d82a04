package pack

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/internal/codec"
)

// Log is the write-ahead log; see engine.Log.
type Log interface {
	Place(index, have uint64, link string) (segment uint64, offset int64, err error)
	Recycle(name string) error
}

// Range is a part of an entry that holds consecutive records.
type Range struct{ From, To uint32 }

// Link leaves a payload in the log until expiry. region starts at byte from of entry index; head and ranges are as in Place. It reports
// false if the segment cannot be linked: all payloads are copied from then on.
func (p *Set) Link(index uint64, region []byte, from uint32, head, ranges string, expiry int64) (at Place, ok bool) {
	next := p.last + 1
	segment, data, err := p.o.Log.Place(index, p.segment, p.Path(next))
	if err != nil {
		p.copies = true
		p.o.Logger.Warn("messages cannot stay in the log: they are written to the disk twice", "error", err)
		return Place{}, false
	}
	if segment != p.segment {
		p.segment, p.tail = segment, &pack{number: next, inLog: true}
		p.last, p.made, p.list[next] = next, true, p.tail
		if st, err := p.fs.Stat(p.Path(next)); err == nil { // else what is used of it counts
			p.tail.room = uint64(st.Size())
		}
	}
	k := p.tail
	at = Place{Pack: k.number, offset: uint64(data) + uint64(from), Length: uint32(len(region)), InLog: true, sum: xxhash.Sum64(region), head: head, ranges: ranges}
	k.size, k.expiry = max(k.size, at.offset+uint64(at.Length)), max(k.expiry, expiry)
	k.listed = 0 // there is something new, even if it does not grow: the log may have moved what stands there
	return at, true
}

// Leaves reports whether a payload of so many bytes may stay in the log.
func (p *Set) Leaves(bytes uint64) bool {
	return p.o.Log != nil && !p.copies && bytes >= p.o.InLogBytes
}

// leaveSegment has the next payload that stays in the log name its segment anew.
func (p *Set) leaveSegment() { p.segment, p.tail = 0, nil }

// AppendRanges appends which bytes of a region are records: how many times, after how many others, and how many, for each
// run of equal ones. Nothing says that all are.
func AppendRanges(b []byte, ranges []Range) []byte {
	if len(ranges) == 1 {
		return b
	}
	at := ranges[0].From
	for i := 0; i < len(ranges); {
		gap, size, times := ranges[i].From-at, ranges[i].To-ranges[i].From, uint64(1)
		at = ranges[i].To
		for i++; i < len(ranges) && ranges[i].From-at == gap && ranges[i].To-ranges[i].From == size; i++ {
			at = ranges[i].To
			times++
		}
		for _, v := range []uint64{times, uint64(gap), uint64(size)} {
			b = binary.AppendUvarint(b, v)
		}
	}
	return b
}

// readLog returns what stays in the log, put together as it would stand in a pack.
func (p *Set) readLog(at Place) ([]byte, error) {
	buf := make([]byte, len(at.head)+int(at.Length))
	n := copy(buf, at.head)
	if err := p.readAt(at.Pack, buf[n:], int64(at.offset)); err != nil {
		if errors.Is(err, io.EOF) {
			return nil, p.cut(at)
		}
		return nil, err
	}
	if xxhash.Sum64(buf[n:]) != at.sum {
		return nil, p.damaged(at)
	}
	if at.ranges == "" {
		return buf, nil
	}
	rest := buf[n:]
	r := codec.Reader{Rest: []byte(at.ranges)}
	for len(r.Rest) > 0 {
		times, gap, size := r.Uvarint(), r.Uvarint(), r.Uvarint()
		for ; times > 0; times-- {
			if size == 0 || gap > uint64(len(rest)) || size > uint64(len(rest))-gap {
				r.Fail()
				break
			}
			n += copy(buf[n:], rest[gap:gap+size])
			rest = rest[gap+size:]
		}
	}
	if r.Failed {
		return nil, fmt.Errorf("engine: the table of the payload at byte %d of %s: %w", at.offset, Name(at.Pack), codec.ErrMalformed)
	}
	if n < len(buf)/2 {
		return append([]byte(nil), buf[:n]...), nil // it may be kept in memory
	}
	return buf[:n], nil
}
