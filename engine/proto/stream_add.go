package proto

import (
	"time"

	"tercet.dev/tercet/internal/codec"
)

// AddID says how a StreamAdd gets its ID.
type AddID uint8

// The forms of the ID of XADD.
const (
	AddAuto     AddID = 0 // "*": the whole ID is generated
	AddAutoSeq  AddID = 1 // ms-*: only StreamAdd.ID.Ms is used
	AddExplicit AddID = 2 // "ms-seq": the client gives the whole ID
)

// StreamAdd appends an entry, or several. Result.Published.Stream is the first one's ID; Result.Code is errs.TopicNotFound if
// NoCreate found no key.
type StreamAdd struct {
	Key      string
	By       AddID
	ID       StreamID
	NoCreate bool
	Trim     Trim
	// Token, if not empty, makes the add idempotent (IDMP) and requires AddAuto. Repeating it within the retention adds nothing and returns
	// the first entry's ID, with Published.Kinds[0] set to KindDuplicate. The ID is 0-0 if that entry is gone or still delayed.
	Token string
	// Delay and Retention are Tercet extensions, in whole seconds; zero means none. Delay requires AddAuto. A delayed entry gets its ID
	// when it becomes visible, so Published.Stream is 0-0 and Published.Kinds[0] is KindDelayed. The entry expires after Retention.
	Delay, Retention time.Duration
	// Fields are alternating names and values.
	Fields [][]byte
	// Large replaces Fields when they exceed limits.FieldsBytesMax. It names an upload without a topic that holds the output of
	// WriteFields, of type ContentType. The command ends the upload whether or not it succeeds.
	Large       *Large
	ContentType string
	// More holds the fields of further entries, each added under the next ID as if by a separate
	// command. It requires AddAuto and excludes Token and Delay. Trim runs once, at the end.
	// Published.Count is the number added; if some failed, Result.Codes has a code for each entry.
	More [][][]byte
}

// Kind implements Command.
func (c *StreamAdd) Kind() Kind { return CmdStreamAdd }

// AppendTo implements Command.
func (c *StreamAdd) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdStreamAdd), commandVersion)
	b = codec.AppendBytes(b, c.Key)
	b = append(b, byte(c.By)|Flags(c.NoCreate)<<2)
	b = AppendStreamID(b, c.ID)
	b = c.Trim.append(b)
	m := NewMessage{Retention: c.Retention, Delay: c.Delay, Key: c.Token, Fields: c.Fields}
	if c.Large != nil {
		l := *c.Large
		l.Fields = true
		m.Large, m.ContentType, m.Fields = &l, c.ContentType, nil
	} else if m.Fields == nil {
		m.Fields = [][]byte{}
	}
	b = AppendRecord(b, &m)
	for _, fields := range c.More {
		b = AppendEntry(b, c.Retention, fields)
	}
	return b
}

// AppendEntry appends one more entry to an encoded StreamAdd: see StreamAdd.More.
func AppendEntry(b []byte, retention time.Duration, fields [][]byte) []byte {
	m := NewMessage{Retention: retention, Fields: fields}
	return AppendRecord(b, &m)
}

// AddView is the header of an encoded StreamAdd, parsed without copying. One record per entry follows it.
type AddView struct {
	Key      []byte
	By       AddID
	NoCreate bool
	ID       StreamID
	Trim     Trim
	// Flags and retention are copied from the record of the command's first stream entry.
	Flags     byte
	retention uint64
}

// Parse reads the body of a StreamAdd up to its records. An error is left in r.
func (v *AddView) Parse(r *Reader) {
	v.Key = r.Bytes()
	f := r.Flags(3)
	v.By, v.NoCreate = AddID(f&3), f&4 != 0
	v.ID = r.StreamID()
	v.Trim = r.trim()
	if v.By > AddExplicit {
		r.Fail()
	}
}

// Record parses the record of the command's n-th stream entry. A command with several entries must use generated IDs, and all its entries
// must have the same retention and no other option.
func (v *AddView) Record(r *Reader, n int, rec *Record) {
	ParseRecord(r, rec)
	if n == 0 {
		v.Flags, v.retention = rec.Flags, rec.Retention
	}
	if rec.Flags&RecordFields == 0 || n > 0 && (v.By != AddAuto || v.Flags|rec.Flags != RecordFields || rec.Retention != v.retention) {
		r.Fail()
	}
}

// walk parses a whole StreamAdd and returns the number of entries; rec is left with the last one's record.
func (v *AddView) walk(r *Reader, rec *Record) (n int) {
	v.Parse(r)
	for ; n == 0 || len(r.Rest) > 0; n++ {
		v.Record(r, n, rec)
	}
	return n
}

func decodeStreamAdd(r *Reader) Command {
	var v AddView
	v.Parse(r)
	var rec Record
	v.Record(r, 0, &rec)
	m := rec.message()
	add := &StreamAdd{Key: string(v.Key), By: v.By, ID: v.ID, NoCreate: v.NoCreate, Trim: v.Trim, Token: m.Key, Delay: m.Delay, Retention: m.Retention, Fields: m.Fields,
		Large: m.Large, ContentType: m.ContentType}
	for len(r.Rest) > 0 {
		v.Record(r, 1, &rec)
		if !r.Failed {
			add.More = append(add.More, decodeFields(rec.Body))
		}
	}
	return add
}

func inspectStreamAdd(r Reader) (CommandInfo, error) {
	var v AddView
	var rec Record
	n := v.walk(&r, &rec)
	return CommandInfo{Topic: v.Key, Messages: n}, r.Err()
}
