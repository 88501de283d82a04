package proto

import (
	"encoding/binary"

	"tercet.dev/tercet/internal/codec"
)

// UploadOpen starts the upload of a large message and returns its ID in Result.Upload. Topic is empty if a StreamAdd will complete the
// upload. If Key is a known idempotency key, no upload starts and the result is that of a duplicate Publish. An upload ends when it is
// committed or aborted, limits.UploadIdleMax after its last part, or when its client session closes.
type UploadOpen struct {
	Topic           string
	Key, Deployment string
}

// Kind implements Command.
func (c *UploadOpen) Kind() Kind { return CmdUploadOpen }

// AppendTo implements Command.
func (c *UploadOpen) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *UploadOpen) layout(f coder) coder { return f.text(&c.Topic, &c.Key, &c.Deployment) }

// UploadPart adds a part to an upload. Parts are numbered from 0 and must arrive in order; all but the last have limits.PartBytes. A
// repeated part is ignored.
type UploadPart struct {
	Upload uint64
	Number uint32
	Data   []byte
}

// Kind implements Command.
func (c *UploadPart) Kind() Kind { return CmdUploadPart }

// AppendTo implements Command.
func (c *UploadPart) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *UploadPart) layout(f coder) coder {
	return f.uvarint(&c.Upload).uint32(&c.Number).view(&c.Data)
}

// UploadCommit publishes an upload as the body of Message. Its result is that of a Publish of one message.
type UploadCommit struct {
	Upload  uint64
	Message NewMessage
	// Parts, Bytes and CRC must match the uploaded data. Otherwise the result is errs.Conflict and the upload stays open.
	Parts uint32
	Bytes int64
	// CRC is the CRC-32C of the content.
	CRC uint32
}

// Kind implements Command.
func (c *UploadCommit) Kind() Kind { return CmdUploadCommit }

// AppendTo implements Command.
func (c *UploadCommit) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdUploadCommit), commandVersion)
	b = binary.AppendUvarint(b, c.Upload)
	m := c.Message
	m.Body, m.Large = nil, &Large{Upload: c.Upload, Parts: c.Parts, Bytes: c.Bytes, CRC: c.CRC}
	return AppendRecord(b, &m)
}

func decodeUploadCommit(r *Reader) Command {
	c := &UploadCommit{Upload: r.Uvarint()}
	var rec Record
	ParseRecord(r, &rec)
	l, ok := ParseLarge(rec.Body)
	if !ok || rec.Flags&RecordLarge == 0 || l.Upload != c.Upload {
		r.Fail()
		return c
	}
	c.Parts, c.Bytes, c.CRC = l.Parts, l.Bytes, l.CRC
	c.Message = rec.message()
	c.Message.Large = nil
	return c
}

// UploadAbort drops an upload.
type UploadAbort struct{ Upload uint64 }

// Kind implements Command.
func (c *UploadAbort) Kind() Kind { return CmdUploadAbort }

// AppendTo implements Command.
func (c *UploadAbort) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *UploadAbort) layout(f coder) coder { return f.uvarint(&c.Upload) }

// Large refers to the parts of a large message's body. Engine.LoadPart reads them.
type Large struct {
	// Topic is the topic's unique number, and Upload the ID of the upload that stored the parts.
	Topic, Upload uint64
	Parts         uint32
	Bytes         int64
	CRC           uint32
	// Fields is set if the content is the fields of an XADD entry, encoded by WriteFields.
	Fields bool
}

// append appends the reference that replaces the body in a large message's record.
func (l *Large) append(b []byte) []byte {
	b = binary.AppendUvarint(b, l.Upload)
	b = binary.AppendUvarint(b, uint64(l.Parts))
	b = binary.AppendUvarint(b, uint64(max(l.Bytes, 0)))
	return binary.AppendUvarint(b, uint64(l.CRC))
}

// appendWhole appends all fields of l, for results and query answers.
func (l *Large) appendWhole(b []byte) []byte {
	b = binary.AppendUvarint(b, l.Topic)
	return append(l.append(b), Flags(l.Fields))
}

func (r *Reader) large() *Large {
	return &Large{Topic: r.Uvarint(), Upload: r.Uvarint(), Parts: uint32(r.UpTo(1<<32 - 1)), Bytes: int64(r.UpTo(1 << 50)), CRC: uint32(r.UpTo(1<<32 - 1)), Fields: r.Bool()}
}

func (l *Large) size() int {
	return codec.UvarintLen(l.Upload) + codec.UvarintLen(uint64(l.Parts)) + codec.UvarintLen(uint64(max(l.Bytes, 0))) + codec.UvarintLen(uint64(l.CRC))
}

// ParseLarge decodes the body of a record that has the RecordLarge flag. It returns false if the body is malformed.
func ParseLarge(body []byte) (Large, bool) {
	r := NewReader(body)
	l := Large{Upload: r.Uvarint(), Parts: uint32(r.UpTo(1<<32 - 1)), Bytes: int64(r.UpTo(1 << 50)), CRC: uint32(r.UpTo(1<<32 - 1))}
	return l, r.Done()
}
