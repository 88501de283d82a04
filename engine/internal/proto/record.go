package proto

import (
	"encoding/binary"
	"hash/crc32"

	"tercet.dev/tercet/internal/codec"
)

// RecordCopy receives a loaded record and rewrites it for the copy: without delay and key, and with
// a new retention.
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

// Size returns the size of the copy, including the parts of a large message.
func (c *RecordCopy) Size() int64 {
	n := int64(len(c.inner) + len(c.body))
	if c.Large != nil {
		n += c.Large.Bytes
	}
	return n
}

// Append appends the copy as a record.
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
	d.Headers = rec.decodeHeaders()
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
