package proto

import (
	"encoding/binary"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/codec"
)

// entryVersion is the first byte of every entry this release writes.
const entryVersion = 1

// Tags of the items of an entry.
const (
	tagSession = 1 // session ID u64, lowest uvarint: the following commands belong to that session
	tagCommand = 2 // number uvarint, length-prefixed command
	tagSender  = 3 // the Tag of the next command
)

// EntryBuilder assembles the commands of several client sessions into one Raft entry.
//
//	version u8 | level uvarint | cluster ms uvarint | wall ms uvarint
//	{ 1 | session u64 | lowest uvarint    the following commands belong to this session; its results below lowest are dropped
//	| 3 | tag                            from level 10: the next command is a connector's
//	| 2 | number uvarint | length uvarint | command }*
type EntryBuilder struct {
	buf     []byte
	session SessionID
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
func (eb *EntryBuilder) Add(session SessionID, number, lowest uint64, cmd []byte) {
	if !eb.section || eb.session != session || eb.lowest != lowest {
		eb.buf = append(eb.buf, tagSession)
		eb.buf = binary.LittleEndian.AppendUint64(eb.buf, uint64(session))
		eb.buf = binary.AppendUvarint(eb.buf, lowest)
		eb.section, eb.session, eb.lowest = true, session, lowest
	}
	eb.buf = append(eb.buf, tagCommand)
	eb.buf = binary.AppendUvarint(eb.buf, number)
	eb.buf = codec.AppendBytes(eb.buf, cmd)
}

// Tag precedes the Add of a command. t may be nil.
func (eb *EntryBuilder) Tag(t *Tag) {
	if t != nil {
		eb.buf = t.AppendTo(append(eb.buf, tagSender))
	}
}

// EntryOverhead is the maximum number of framing bytes that Add writes for a command.
const EntryOverhead = 1 + 8 + 10 + 1 + 10 + 10

// Bytes returns the entry. It must not be changed afterwards.
func (eb *EntryBuilder) Bytes() []byte { return eb.buf }

// EntryHead is the header of a log entry.
type EntryHead struct {
	level uint32
	Stamp Stamp
}

// ParseEntryHead reads the version, feature level and stamp that start an entry. A version or level that this release lacks gives an
// *UnknownError.
func ParseEntryHead(r *Reader) (EntryHead, error) {
	var h EntryHead
	v := r.Byte()
	if r.Failed {
		return h, ErrMalformed
	}
	if v != entryVersion {
		return h, &UnknownError{What: "entry version", Value: uint64(v)}
	}
	level := r.UpTo(1<<32 - 1)
	if !r.Failed && level > feature.Max {
		return h, &UnknownError{What: "feature level", Value: level}
	}
	h.level = uint32(level)
	h.Stamp.Cluster = int64(r.UpTo(1 << 60))
	h.Stamp.Wall = int64(r.UpTo(1 << 60))
	if r.Failed {
		return h, ErrMalformed
	}
	return h, nil
}

// EntryItem is one command of an entry, with its session and sequence number.
type EntryItem struct {
	Session SessionID
	Lowest  uint64
	Opened  bool // set for the first command of a client session's run of commands
	Number  uint64
	Command []byte
	// Tag is valid if Tagged is set.
	Tagged bool
	Tag    Tag
}

// NextItem reads a log entry's next command into the item; ok is false at the end of the entry. Pass the same item to each call, because it
// carries the current client session from one command to the next.
func NextItem(r *Reader, it *EntryItem) (ok bool, err error) {
	for it.Opened, it.Tagged = false, false; len(r.Rest) > 0; {
		switch r.Byte() {
		case tagSession:
			it.Session, it.Lowest, it.Opened = SessionID(r.Uint64()), r.Uvarint(), true
		case tagSender:
			it.Tag, it.Tagged = r.Tag(), true
		case tagCommand:
			it.Number, it.Command = r.Uvarint(), r.Bytes()
			if !r.Failed {
				return true, nil
			}
		default:
			r.Fail()
		}
	}
	return false, r.Err()
}

// EntryInfo is the head of an entry, for tools that print a log.
type EntryInfo struct {
	// Level is the feature level under which the entry was built, and LevelAfter the one that it leaves.
	Level, LevelAfter uint32
	Stamp             Stamp
	Commands          int
}

// EntryStamp returns the timestamps of a log entry, decoding only its header.
func EntryStamp(entry []byte) (Stamp, error) {
	r := NewReader(entry)
	h, err := ParseEntryHead(&r)
	return h.Stamp, err
}

// InspectEntry reads an entry without applying it.
func InspectEntry(entry []byte) (EntryInfo, error) {
	r := NewReader(entry)
	h, err := ParseEntryHead(&r)
	if err != nil {
		return EntryInfo{}, err
	}
	info := EntryInfo{Level: h.level, LevelAfter: h.level, Stamp: h.Stamp}
	var it EntryItem
	for {
		ok, err := NextItem(&r, &it)
		if err != nil || !ok {
			return info, err
		}
		info.Commands++
		if len(it.Command) > 0 && Kind(it.Command[0]) == CmdLevel {
			raise, err := DecodeCommand(it.Command)
			if err != nil {
				return info, err
			}
			info.LevelAfter = max(info.LevelAfter, raise.(*Level).Level)
		}
	}
}
