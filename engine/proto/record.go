package proto

import (
	"encoding/binary"
	"hash/crc32"
	"slices"
	"time"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/limits"
)

// Flags of a message record.
const (
	RecordDelay      = 1 << 0
	RecordKey        = 1 << 1
	RecordDeployment = 1 << 2
	recordHeaders    = 1 << 3
	RecordFields     = 1 << 4 // the body holds Valkey field-value pairs
	RecordLarge      = 1 << 5 // the body is a reference to the parts of a large message
	RecordDefault    = 1 << 6 // the sender named no retention
	recordKnownFlags = RecordDelay | RecordKey | RecordDeployment | recordHeaders | RecordFields | RecordLarge | RecordDefault
)

// RecordBytesMin is the size of the smallest record: size, flags, retention, content type length.
const RecordBytesMin = 4

// retentionLimit bounds retentions and delays, in seconds, so that adding them to a time cannot overflow.
const retentionLimit = 1 << 33

// AppendRecord appends the message's record, which is used both in commands and in storage: size, flags, retention, optional fields,
// content type, headers, and the body as the remaining bytes.
func AppendRecord(b []byte, m *NewMessage) []byte {
	var flags byte
	n := 1 + codec.UvarintLen(seconds(m.Retention))
	if m.Delay > 0 {
		flags |= RecordDelay
		n += codec.UvarintLen(seconds(m.Delay))
	}
	if m.Key != "" {
		flags |= RecordKey
		n += codec.UvarintLen(uint64(len(m.Key))) + len(m.Key)
	}
	if m.Deployment != "" {
		flags |= RecordDeployment
		n += codec.UvarintLen(uint64(len(m.Deployment))) + len(m.Deployment)
	}
	if m.Fields != nil || m.Large != nil && m.Large.Fields {
		flags |= RecordFields
	}
	n += codec.UvarintLen(uint64(len(m.ContentType))) + len(m.ContentType)
	if len(m.Headers) > 0 {
		flags |= recordHeaders
		n += codec.UvarintLen(uint64(len(m.Headers)))
		for _, h := range m.Headers {
			n += codec.UvarintLen(uint64(len(h.Name))) + len(h.Name) + codec.UvarintLen(uint64(len(h.Value))) + len(h.Value)
		}
	}
	if m.RetentionDefault {
		flags |= RecordDefault
	}
	switch {
	case m.Large != nil:
		flags |= RecordLarge
		n += m.Large.size()
	case m.Fields != nil:
		n += FieldsLen(m.Fields)
	default:
		n += len(m.Body)
	}
	b = binary.AppendUvarint(b, uint64(n))
	b = append(b, flags)
	b = binary.AppendUvarint(b, seconds(m.Retention))
	if m.Delay > 0 {
		b = binary.AppendUvarint(b, seconds(m.Delay))
	}
	if m.Key != "" {
		b = codec.AppendBytes(b, m.Key)
	}
	if m.Deployment != "" {
		b = codec.AppendBytes(b, m.Deployment)
	}
	b = codec.AppendBytes(b, m.ContentType)
	if len(m.Headers) > 0 {
		b = binary.AppendUvarint(b, uint64(len(m.Headers)))
		for _, h := range m.Headers {
			b = codec.AppendBytes(b, h.Name)
			b = codec.AppendBytes(b, h.Value)
		}
	}
	if m.Large != nil {
		return m.Large.append(b)
	}
	if m.Fields != nil {
		return AppendFields(b, m.Fields)
	}
	return append(b, m.Body...)
}

// Record is a parsed message record. Its slices point into the encoded bytes.
type Record struct {
	Flags       byte
	Retention   uint64 // seconds, 0 for none
	Delay       uint64 // seconds
	Key         []byte
	Deployment  []byte
	contentType []byte
	Headers     int    // number of headers
	headerBytes []byte // the encoded headers, followed by the body
	Body        []byte
}

// ParseRecord parses the next record in r. Headers are validated but left encoded.
func ParseRecord(r *Reader, rec *Record) {
	in := r.nested()
	*rec = Record{Flags: in.Byte(), Retention: in.UpTo(retentionLimit)}
	if rec.Flags&RecordDelay != 0 {
		rec.Delay = in.UpTo(retentionLimit)
	}
	if rec.Flags&RecordKey != 0 {
		rec.Key = in.Bytes()
	}
	if rec.Flags&RecordDeployment != 0 {
		rec.Deployment = in.Bytes()
	}
	rec.contentType = in.Bytes()
	if rec.Flags&recordHeaders != 0 {
		rec.Headers = in.Count(2)
		rec.headerBytes = in.Rest
		for range rec.Headers {
			in.Bytes()
			in.Bytes()
		}
	}
	if in.Failed || rec.Flags&^recordKnownFlags != 0 || rec.Flags&(RecordFields|RecordLarge) == RecordFields && !checkFields(in.Rest) {
		r.Fail()
		return
	}
	rec.Body = in.Rest
	if rec.Flags&RecordLarge != 0 {
		if _, ok := ParseLarge(rec.Body); !ok {
			r.Fail()
		}
	}
}

func (rec *Record) message() NewMessage {
	m := NewMessage{
		ContentType: string(rec.contentType), Retention: time.Duration(rec.Retention) * time.Second,
		Delay: time.Duration(rec.Delay) * time.Second, Key: string(rec.Key), Deployment: string(rec.Deployment), Body: rec.Body,
	}
	m.Headers = rec.decodeHeaders()
	m.RetentionDefault = rec.Flags&RecordDefault != 0
	switch {
	case rec.Flags&RecordLarge != 0:
		l := rec.Large(0)
		m.Body, m.Large = nil, &l
	case rec.Flags&RecordFields != 0:
		m.Fields, m.Body = decodeFields(rec.Body), nil
	}
	return m
}

// Large decodes the reference to the parts in a record with RecordLarge. The parts of an XADD entry are stored under topic 0, because
// the stream may not have existed when they were uploaded.
func (rec *Record) Large(topic uint64) Large {
	l, _ := ParseLarge(rec.Body)
	l.Fields = rec.Flags&RecordFields != 0
	if !l.Fields {
		l.Topic = topic
	}
	return l
}

func (rec *Record) decodeHeaders() []Header {
	if rec.Headers == 0 {
		return nil
	}
	in := NewReader(rec.headerBytes)
	out := make([]Header, rec.Headers)
	for i := range out {
		out[i] = Header{Name: in.Text(), Value: in.Text()}
	}
	return out
}

// Origin returns the value of the header limits.OriginHeader, or nil.
func (rec *Record) Origin() []byte {
	in := NewReader(rec.headerBytes)
	for range rec.Headers {
		if name, value := in.Bytes(), in.Bytes(); string(name) == limits.OriginHeader {
			return value
		}
	}
	return nil
}

// RecordCopy receives a message's record and rewrites it for the COPY command: without delay and idempotency key, and with a new retention.
type RecordCopy struct {
	Topic     uint64 // the source topic
	Retention uint32 // the copy's retention, in seconds
	inner     []byte // the encoded record between its length prefix and its body
	body      []byte
	Large     *Large
}

// Take copies what it needs from rec and keeps no reference to it.
func (c *RecordCopy) Take(rec *Record) {
	flags := rec.Flags & (RecordDeployment | recordHeaders | RecordFields | RecordLarge)
	headers := rec.headerBytes[:max(0, len(rec.headerBytes)-len(rec.Body))]
	b := make([]byte, 0, 32+len(rec.Deployment)+len(rec.contentType)+len(headers)+len(rec.Body))
	b = append(b, flags)
	b = binary.AppendUvarint(b, uint64(c.Retention))
	if flags&RecordDeployment != 0 {
		b = codec.AppendBytes(b, rec.Deployment)
	}
	b = codec.AppendBytes(b, rec.contentType)
	if flags&recordHeaders != 0 {
		b = binary.AppendUvarint(b, uint64(rec.Headers))
		b = append(b, headers...)
	}
	c.inner = b
	if flags&RecordLarge != 0 {
		l := rec.Large(c.Topic)
		c.Large = &l
		return
	}
	c.body = append(b[len(b):], rec.Body...)
}

// Size returns the size of the copied message, including the parts of a large message.
func (c *RecordCopy) Size() int64 {
	n := int64(len(c.inner) + len(c.body))
	if c.Large != nil {
		n += c.Large.Bytes
	}
	return n
}

// Append appends the copied message in the record format.
func (c *RecordCopy) Append(b []byte) []byte {
	body := c.body
	if c.Large != nil {
		body = c.Large.append(nil)
	}
	b = binary.AppendUvarint(b, uint64(len(c.inner)+len(body)))
	b = append(b, c.inner...)
	return append(b, body...)
}

// contentType converts b to a string, without allocating for the common content types.
func contentType(b []byte) string {
	switch string(b) {
	case "":
		return ""
	case "application/json":
		return "application/json"
	case "application/octet-stream":
		return "application/octet-stream"
	case "text/plain":
		return "text/plain"
	}
	return string(b)
}

// FillDelivery puts the contents of a record into a delivery.
func FillDelivery(d *Delivery, rec *Record) {
	if d.source.Copy != nil {
		d.source.Copy.Take(rec)
		d.Body = []byte{}
		return
	}
	if d.source.asFields {
		d.source.Fields, d.Body = rec.fields(), []byte{}
		if rec.Flags&RecordLarge != 0 {
			l := rec.Large(d.Receipt.Topic)
			d.Large = &l
		}
		return
	}
	d.ContentType = contentType(rec.contentType)
	d.Headers = slices.DeleteFunc(rec.decodeHeaders(), func(h Header) bool { return h.Name == limits.OriginHeader })
	d.Deployment = string(rec.Deployment)
	d.Body = rec.Body
	switch {
	case rec.Flags&RecordLarge != 0:
		l := rec.Large(d.Receipt.Topic)
		d.Large, d.Body = &l, []byte{}
	case rec.Flags&RecordFields != 0 && d.source.Keep:
		d.source.Fields, d.Body = decodeFields(rec.Body), []byte{}
	case rec.Flags&RecordFields != 0:
		d.setFromFields(decodeFields(rec.Body))
	}
}

// Castagnoli is the CRC table for message bodies.
var Castagnoli = crc32.MakeTable(crc32.Castagnoli)

// UploadOf returns the upload that holds the body of a large message, or 0 for any other message.
func UploadOf(d *Delivery) uint64 {
	if d.Large == nil {
		return 0
	}
	return d.Large.Upload
}
