package engine

import (
	"encoding/binary"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/feature"
)

// entryVersion is the first byte of every entry this release writes.
const entryVersion = 1

// Tags of the items of an entry.
const (
	tagIntake  = 1 // session ID u64, lowest uvarint: the following commands belong to that session
	tagCommand = 2 // number uvarint, length-prefixed command
)

// EntryBuilder assembles the commands of several client sessions (intakes) into one Raft entry.
//
//	version u8 | level uvarint | cluster ms uvarint | wall ms uvarint
//	{ 1 | intake u64 | lowest uvarint    the following commands belong to this session; its results below lowest are dropped
//	| 2 | number uvarint | length uvarint | command }*
type EntryBuilder struct {
	buf     []byte
	count   int
	intake  IntakeID
	lowest  uint64
	section bool
}

const entryHeadMax = 1 + 5 + 10 + 10

// Reset starts a new entry in a new buffer, because Raft, the log and the engine retain the previous one. sizeHint is the expected
// size of the commands plus EntryOverhead for each, so that the buffer is allocated once and is not oversized.
func (eb *EntryBuilder) Reset(level uint32, s Stamp, sizeHint int) {
	*eb = EntryBuilder{buf: make([]byte, 0, entryHeadMax+sizeHint)}
	eb.buf = append(eb.buf, entryVersion)
	eb.buf = binary.AppendUvarint(eb.buf, uint64(level))
	eb.buf = binary.AppendUvarint(eb.buf, uint64(max(s.Cluster, 0)))
	eb.buf = binary.AppendUvarint(eb.buf, uint64(max(s.Wall, 0)))
}

// Add appends a command with its session and sequence number. lowest is the lowest number for which the session still awaits a result.
// Session 0 means none.
func (eb *EntryBuilder) Add(intake IntakeID, number, lowest uint64, cmd []byte) {
	if !eb.section || eb.intake != intake || eb.lowest != lowest {
		eb.buf = append(eb.buf, tagIntake)
		eb.buf = binary.LittleEndian.AppendUint64(eb.buf, uint64(intake))
		eb.buf = binary.AppendUvarint(eb.buf, lowest)
		eb.section, eb.intake, eb.lowest = true, intake, lowest
	}
	eb.buf = append(eb.buf, tagCommand)
	eb.buf = binary.AppendUvarint(eb.buf, number)
	eb.buf = codec.AppendBytes(eb.buf, cmd)
	eb.count++
}

// EntryOverhead is the maximum number of framing bytes that Add writes for a command.
const EntryOverhead = 1 + 8 + 10 + 1 + 10 + 10

// Len returns the size of the entry so far.
func (eb *EntryBuilder) Len() int { return len(eb.buf) }

// Count returns the number of commands so far.
func (eb *EntryBuilder) Count() int { return eb.count }

// Bytes returns the entry. It must not be changed afterwards.
func (eb *EntryBuilder) Bytes() []byte { return eb.buf }

// entryHead is the fixed part of an entry.
type entryHead struct {
	level uint32
	stamp Stamp
}

func parseEntryHead(r *reader) (entryHead, error) {
	var h entryHead
	v := r.Byte()
	if r.Failed {
		return h, errMalformed
	}
	if v != entryVersion {
		return h, &UnknownError{What: "entry version", Value: uint64(v)}
	}
	level := r.UpTo(1<<32 - 1)
	if !r.Failed && level > feature.Max {
		return h, &UnknownError{What: "feature level", Value: level}
	}
	h.level = uint32(level)
	h.stamp.Cluster = int64(r.UpTo(1 << 60))
	h.stamp.Wall = int64(r.UpTo(1 << 60))
	if r.Failed {
		return h, errMalformed
	}
	return h, nil
}

// entryItem is one command of an entry, with its session and sequence number.
type entryItem struct {
	intake  IntakeID
	lowest  uint64
	opened  bool // set for the first command after a session tag
	number  uint64
	command []byte
}

// nextItem reads the next command into it; ok is false at the end of the entry. Pass the same it each time: it carries the session.
func nextItem(r *reader, it *entryItem) (ok bool, err error) {
	it.opened = false
	for len(r.Rest) > 0 {
		switch r.Byte() {
		case tagIntake:
			it.intake = IntakeID(r.Uint64())
			it.lowest = r.Uvarint()
			it.opened = true
			if r.Failed {
				return false, errMalformed
			}
		case tagCommand:
			it.number = r.Uvarint()
			it.command = r.Bytes()
			if r.Failed {
				return false, errMalformed
			}
			return true, nil
		default:
			return false, errMalformed
		}
	}
	if r.Failed {
		return false, errMalformed
	}
	return false, nil
}

// EntryInfo is the head of an entry, for tools that print a log.
type EntryInfo struct {
	Level    uint32
	Stamp    Stamp
	Commands int
}

// EntryStamp returns the stamp of an entry from its head alone.
func EntryStamp(entry []byte) (Stamp, error) {
	r := newReader(entry)
	h, err := parseEntryHead(&r)
	return h.stamp, err
}

// InspectEntry reads an entry without applying it.
func InspectEntry(entry []byte) (EntryInfo, error) {
	r := newReader(entry)
	h, err := parseEntryHead(&r)
	if err != nil {
		return EntryInfo{}, err
	}
	info := EntryInfo{Level: h.level, Stamp: h.stamp}
	var it entryItem
	for {
		ok, err := nextItem(&r, &it)
		if err != nil || !ok {
			return info, err
		}
		info.Commands++
	}
}
