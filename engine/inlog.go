package engine

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/cespare/xxhash/v2"
)

// Log is the log that Apply's entries come from, as far as payloads may stay there. Its methods are called by one goroutine at a
// time each, and may run beside each other.
type Log interface {
	// Place tells in which segment an entry that is being applied stands, and at which byte of that file its data begin; they
	// are on the disk. If that is not segment have, the file gets the name link as well, and keeps its content for as long as it
	// has that. Segment 0 is none.
	Place(index, have uint64, link string) (segment uint64, offset int64, err error)
	// Recycle removes a name that Place gave. The file may be written again once it has no other.
	Recycle(name string) error
}

const (
	// inLogBytes is how large a payload has to be to stay in the log. Small entries fill blocks of the disk only in part, and their payloads
	// are better off close together.
	inLogBytes = 16 << 10
	// inLogSpread is in how many times its own size a payload may be strewn: all of that is read with it.
	inLogSpread = 4
	// inLogTable is how many times smaller than the payload the table of its parts has to be.
	inLogTable = 64
)

// leave leaves the payload of the topic's open block where the log has it. It reports false for one that has to be copied.
func (e *Engine) leave(t *topic, entry []byte) (at place, ok bool) {
	b := t.open
	if !e.packs.leaves(b.bytes) || b.own {
		return place{}, false
	}
	from, to := t.ranges[0].from, t.ranges[len(t.ranges)-1].to
	if uint64(to-from) > inLogSpread*b.bytes {
		return place{}, false
	}
	e.rowBuf = appendRanges(e.rowBuf[:0], t.ranges)
	if uint64(len(e.rowBuf)) > b.bytes/inLogTable {
		return place{}, false
	}
	return e.inLog(entry[from:to], from, string(payloadHead(nil, b.count)), string(e.rowBuf), b.lastExpiry)
}

// inLog notes a part of the entry being applied, from a byte on, as stored until expiry.
func (e *Engine) inLog(region []byte, from uint32, head, ranges string, expiry int64) (at place, ok bool) {
	p := e.packs
	next := p.last + 1
	segment, data, err := p.log.Place(e.index, p.segment, p.path(next))
	if err != nil {
		p.copies = true
		e.o.Logger.Warn("messages cannot stay in the log: they are written to the disk twice", "error", err)
		return place{}, false
	}
	if segment != p.segment {
		p.segment, p.tail = segment, &pack{number: next, inLog: true}
		p.last, p.made, p.list[next] = next, true, p.tail
		if st, err := p.fs.Stat(p.path(next)); err == nil { // else what is used of it counts
			p.tail.room = uint64(st.Size())
			p.grown.appended += p.tail.room
		}
	}
	k := p.tail
	at = place{pack: k.number, offset: uint64(data) + uint64(from), length: uint32(len(region)), inLog: true, sum: xxhash.Sum64(region), head: head, ranges: ranges}
	k.size, k.expiry = max(k.size, at.offset+uint64(at.length)), max(k.expiry, expiry)
	k.listed = 0 // there is something new, even if it does not grow: the log may have moved what stands there
	return at, true
}

// leaves reports whether a payload of so many bytes may stay in the log.
func (p *packs) leaves(bytes uint64) bool { return p.log != nil && !p.copies && bytes >= p.least }

// leaveSegment has the next payload that stays in the log name its segment anew.
func (p *packs) leaveSegment() { p.segment, p.tail = 0, nil }

// appendRanges appends which bytes of a region are records: how many times, after how many others, and how many, for each
// run of equal ones. Nothing says that all are.
func appendRanges(b []byte, ranges []byteRange) []byte {
	if len(ranges) == 1 {
		return b
	}
	at := ranges[0].from
	for i := 0; i < len(ranges); {
		gap, size, times := ranges[i].from-at, ranges[i].to-ranges[i].from, uint64(1)
		at = ranges[i].to
		for i++; i < len(ranges) && ranges[i].from-at == gap && ranges[i].to-ranges[i].from == size; i++ {
			at = ranges[i].to
			times++
		}
		for _, v := range []uint64{times, uint64(gap), uint64(size)} {
			b = binary.AppendUvarint(b, v)
		}
	}
	return b
}

// readLog returns what stays in the log, put together as it would stand in a pack.
func (p *packs) readLog(at place) ([]byte, error) {
	buf := make([]byte, len(at.head)+int(at.length))
	n := copy(buf, at.head)
	if err := p.readAt(at.pack, buf[n:], int64(at.offset)); err != nil {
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
	r := newReader([]byte(at.ranges))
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
		return nil, fmt.Errorf("engine: the table of the payload at byte %d of %s: %w", at.offset, packName(at.pack), errMalformed)
	}
	if n < len(buf)/2 {
		return append([]byte(nil), buf[:n]...), nil // it may be kept in memory
	}
	return buf[:n], nil
}
