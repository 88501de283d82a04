package pack

import (
	"encoding/binary"
	"math"
)

// unlisted is a value of pack.listed that makes the next checkpoint write the pack's row.
const unlisted = math.MaxUint64

// Adopt lists a file that was hard-linked from another store, because the payload at a location in
// it is needed until expiry. The file may be missing or too short for that payload.
func (p *Set) Adopt(f File, at Location, expiry int64) {
	k := p.list[f.Number]
	if k == nil {
		k = &pack{number: f.Number, size: f.Size, inLog: f.InLog}
		p.list[f.Number], p.made = k, true
	}
	k.size, k.expiry, k.listed = max(k.size, at.end()), max(k.expiry, expiry), unlisted
}

// Extend keeps a pack, if it is listed, at least until expiry.
func (p *Set) Extend(number uint64, expiry int64) {
	if k := p.list[number]; k != nil && k.expiry < expiry {
		k.expiry, k.listed = expiry, unlisted
	}
}

// Within reports whether the payload lies in the first size bytes of its file.
func (at Location) Within(size uint64) bool { return at.end() <= size }

// SameEntry reports whether two locations, on any nodes, are in linked WAL segments and have equal
// checksums and layouts.
func (at Location) SameEntry(other Location) bool {
	other.Pack, other.offset = at.Pack, at.offset
	return at.InLog && at == other
}

// A placeholder is the location of a payload that a snapshot lacked. It lies far beyond the end of
// an empty pack, so release 0.3.0 takes it for a truncated file and repairs it too.
const (
	neverHeldOffset = 1 << 40
	setAsideOffset  = 1 << 41

	// PlaceholderDetail describes the damage of a pack of placeholders.
	PlaceholderDetail = "stands for payloads that the sender of a snapshot could not read"
)

// IsPlaceholder reports whether Set.Placeholder returned the location.
func (at Location) IsPlaceholder() bool { return at.offset >= neverHeldOffset }

// Placeholder returns a location for a payload of about length bytes that this node lacks. setAside
// says that a damaged store of this node may hold it.
func (p *Set) Placeholder(length uint32, expiry int64, setAside bool) (Location, error) {
	// A repair holds all fetched payloads of a pack in memory, so the usual limit applies.
	if p.placeholder == nil || p.promised >= p.o.Limit {
		w, err := p.create()
		if err != nil {
			return Location{}, err
		}
		p.placeholder, p.promised, p.sealed = w.pack, 0, append(p.sealed, w.f)
	}
	k := p.placeholder
	k.expiry, k.listed = max(k.expiry, expiry), unlisted
	at := Location{Pack: k.number, offset: neverHeldOffset + p.promised, Length: length}
	if setAside {
		at.offset = setAsideOffset + p.promised
	}
	p.promised += packHead + uint64(length)
	return at, nil
}

func (p *Set) placeholderError(at Location) error {
	err := p.o.Corrupt(p.Path(at.Pack), PlaceholderDetail)
	if at.offset >= setAsideOffset {
		return err
	}
	return readError{err, ErrNeverHeld}
}

// Walk follows the headers in a pack, for a store whose rows are lost, and visits each location. It
// checks no payload, and ends at the first header that is unreadable or implausible. A linked WAL
// segment has no such headers.
func (p *Set) Walk(number uint64, visit func(topic, base uint64, at Location) error) error {
	size, _, _ := p.stat(number, 0) // an inaccessible file counts as empty
	var head [packHead]byte
	for at := (Location{Pack: number}); at.offset+packHead <= size; {
		if p.readAt(at, head[:]) != nil {
			break
		}
		topic, base := binary.LittleEndian.Uint64(head[8:]), binary.LittleEndian.Uint64(head[16:])
		at.Length = binary.LittleEndian.Uint32(head[24:])
		// A chunk is padded with zeros to the next block, but a checksum may begin with zeros too.
		next := uint64(alignUp(int(at.offset) + 1))
		if pad := min(next-at.offset, 8); isZero(head[:pad]) && (pad == 8 || !p.holds(topic, base, at, size)) {
			at.offset = next
			continue
		}
		if !at.Within(size) {
			break
		}
		if err := visit(topic, base, at); err != nil {
			return err
		}
		at.offset = at.end()
	}
	return nil
}

// holds reports whether a file of that size has an intact payload at a location.
func (p *Set) holds(topic, base uint64, at Location, size uint64) bool {
	if !at.Within(size) {
		return false
	}
	_, err := p.Read(topic, base, at)
	return err == nil
}
