package proto

import (
	"encoding/binary"
	"math"
	"slices"
	"time"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
)

const resultVersion = 1

// Flags that say which fields an encoded Result contains.
const (
	resultRepeat = 1 << iota
	resultParked
	resultIntake
	resultPublished
	resultDeliveries
	resultCodes
	resultRetryAfter
	resultInflight
	resultExpiresAt
	resultOriginal
	resultCount
	resultRevision
	resultNext
	resultUpload
	resultKinds // Published.Kinds follows
	resultStream
	resultWrapped
	resultFlagsEnd
)

// AppendResult appends the encoding of r, including the payloads of its deliveries, for sending to another node.
func AppendResult(b []byte, r *Result) []byte {
	var flags uint64
	set := func(f uint64, on bool) {
		if on {
			flags |= f
		}
	}
	set(resultRepeat, r.Repeat)
	set(resultParked, r.Parked)
	set(resultIntake, r.Intake != 0)
	set(resultPublished, !r.Published.isZero())
	set(resultKinds, len(r.Published.Kinds) > 0)
	set(resultDeliveries, len(r.Deliveries) > 0)
	set(resultCodes, len(r.Codes) > 0)
	set(resultRetryAfter, r.RetryAfter != 0)
	set(resultInflight, r.Inflight != 0)
	set(resultExpiresAt, r.ExpiresAt != 0)
	set(resultOriginal, r.Original != MessageID{})
	set(resultCount, r.Count != 0)
	set(resultRevision, r.Revision != 0)
	set(resultNext, r.Next != 0)
	set(resultUpload, r.Upload != 0)
	set(resultStream, r.Stream != nil)
	set(resultWrapped, r.wrapped)
	b = append(b, resultVersion)
	b = binary.AppendUvarint(b, uint64(r.Code))
	b = binary.AppendUvarint(b, flags)
	if flags&resultIntake != 0 {
		b = binary.AppendUvarint(b, uint64(r.Intake))
	}
	if flags&resultPublished != 0 {
		p := &r.Published
		b = binary.AppendUvarint(b, uint64(p.Shard))
		b = binary.AppendUvarint(b, p.Index)
		b = binary.AppendUvarint(b, uint64(p.Pos))
		b = binary.AppendUvarint(b, uint64(p.Count))
		b = binary.AppendUvarint(b, p.Offset)
		b = AppendStreamID(b, p.Stream)
	}
	if flags&resultDeliveries != 0 {
		b = appendDeliveries(b, r.Deliveries)
	}
	if flags&resultCodes != 0 {
		b = binary.AppendUvarint(b, uint64(len(r.Codes)))
		for _, c := range r.Codes {
			b = binary.AppendUvarint(b, uint64(c))
		}
	}
	if flags&resultRetryAfter != 0 {
		b = codec.AppendVarint(b, int64(r.RetryAfter/time.Millisecond))
	}
	if flags&resultInflight != 0 {
		b = binary.AppendUvarint(b, uint64(max(r.Inflight, 0)))
	}
	if flags&resultExpiresAt != 0 {
		b = codec.AppendVarint(b, r.ExpiresAt)
	}
	if flags&resultOriginal != 0 {
		b = AppendMessageID(b, r.Original)
	}
	if flags&resultCount != 0 {
		b = codec.AppendVarint(b, r.Count)
	}
	if flags&resultRevision != 0 {
		b = binary.AppendUvarint(b, r.Revision)
	}
	if flags&resultNext != 0 {
		b = binary.AppendUvarint(b, r.Next)
	}
	if flags&resultUpload != 0 {
		b = binary.AppendUvarint(b, r.Upload)
	}
	if flags&resultKinds != 0 {
		b = binary.AppendUvarint(b, uint64(len(r.Published.Kinds)))
		for _, k := range r.Published.Kinds {
			b = append(b, byte(k))
		}
		b = appendIDs(b, r.Published.Originals)
	}
	if flags&resultStream != 0 {
		b = r.Stream.append(b)
	}
	return b
}

// DecodeResult decodes what AppendResult wrote. Bodies point into b.
func DecodeResult(b []byte) (Result, error) {
	r := NewReader(b)
	out := r.result(0)
	if err := r.Err(); err != nil {
		return Result{}, err
	}
	return out, nil
}

// result decodes a Result. depth is the number of enclosing transactions, at most 1.
func (r *Reader) result(depth int) Result {
	var out Result
	if r.Byte() != resultVersion {
		r.Fail()
	}
	out.Code = errs.Code(r.UpTo(1<<16 - 1))
	flags := r.UpTo(resultFlagsEnd - 1)
	out.Repeat = flags&resultRepeat != 0
	out.Parked = flags&resultParked != 0
	out.wrapped = flags&resultWrapped != 0
	if flags&resultIntake != 0 {
		out.Intake = IntakeID(r.Uvarint())
	}
	if flags&resultPublished != 0 {
		out.Published = Published{Shard: uint16(r.UpTo(1<<16 - 1)), Index: r.Uvarint(), Pos: uint32(r.UpTo(1<<32 - 1)), Count: uint32(r.UpTo(1<<32 - 1)), Offset: r.Uvarint(), Stream: r.StreamID()}
	}
	if flags&resultDeliveries != 0 {
		out.Deliveries = r.deliveries()
	}
	if flags&resultCodes != 0 {
		n := r.Count(1)
		for range n {
			out.Codes = append(out.Codes, errs.Code(r.UpTo(1<<16-1)))
		}
	}
	if flags&resultRetryAfter != 0 {
		out.RetryAfter = r.millis()
	}
	if flags&resultInflight != 0 {
		out.Inflight = int(r.UpTo(1 << 40))
	}
	if flags&resultExpiresAt != 0 {
		out.ExpiresAt = r.Varint()
	}
	if flags&resultOriginal != 0 {
		out.Original = r.MessageID()
	}
	if flags&resultCount != 0 {
		out.Count = r.Varint()
	}
	if flags&resultRevision != 0 {
		out.Revision = r.Uvarint()
	}
	if flags&resultNext != 0 {
		out.Next = r.Uvarint()
	}
	if flags&resultUpload != 0 {
		out.Upload = r.Uvarint()
	}
	if flags&resultKinds != 0 {
		duplicates := 0
		for range r.Count(1) {
			k := MessageKind(r.Byte())
			if k == KindDuplicate {
				duplicates++
			}
			out.Published.Kinds = append(out.Published.Kinds, k)
		}
		out.Published.Originals = r.ids()
		if uint64(len(out.Published.Kinds)) != uint64(out.Published.Count) || len(out.Published.Originals) != duplicates {
			r.Fail()
		}
	}
	if flags&resultStream != 0 {
		out.Stream = r.streamResult(depth)
	}
	return out
}

// millis decodes a duration in milliseconds, and fails on values that could overflow.
func (r *Reader) millis() time.Duration {
	ms := r.Varint()
	if ms > AdvanceLimit || ms < -AdvanceLimit {
		r.Fail()
		return 0
	}
	return time.Duration(ms) * time.Millisecond
}

// AppendStreamID appends the two numbers of a stream ID.
func AppendStreamID(b []byte, id StreamID) []byte {
	b = binary.AppendUvarint(b, id.Ms)
	return binary.AppendUvarint(b, id.Seq)
}

// StreamID reads what AppendStreamID wrote.
func (r *Reader) StreamID() StreamID { return StreamID{Ms: r.Uvarint(), Seq: r.Uvarint()} }

func appendDeliveries(b []byte, ds []Delivery) []byte {
	size := 0
	for i := range ds {
		size += len(ds[i].Body) + deliveryBytesUsual
	}
	b = binary.AppendUvarint(slices.Grow(b, size), uint64(len(ds)))
	for i := range ds {
		d := &ds[i]
		b = AppendMessageID(b, d.ID)
		b = d.Receipt.append(b)
		b = AppendStreamID(b, d.Stream)
		b = binary.AppendUvarint(b, uint64(d.Count))
		b = codec.AppendVarint(b, d.PublishedAt)
		b = codec.AppendVarint(b, d.ExpiresAt)
		b = codec.AppendVarint(b, d.LeaseUntil)
		if b = append(b, Flags(d.Gone, d.Handoffs > 0)); d.Handoffs > 0 {
			b = binary.AppendUvarint(b, uint64(d.Handoffs))
		}
		b = codec.AppendBytes(b, d.ContentType)
		b = binary.AppendUvarint(b, uint64(len(d.Headers)))
		for _, h := range d.Headers {
			b = codec.AppendBytes(b, h.Name)
			b = codec.AppendBytes(b, h.Value)
		}
		b = codec.AppendBytes(b, d.Deployment)
		b = codec.AppendBytes(b, d.Body)
		b = codec.AppendBool(b, d.Large != nil)
		if d.Large != nil {
			b = d.Large.appendWhole(b)
		}
	}
	return b
}

// deliveryBytesMin is the size of the smallest encoded delivery.
const deliveryBytesMin = 4 + 5 + 2 + 1 + 3 + 1 + 5

// deliveryBytesUsual estimates the size of an encoded delivery without its headers and body.
const deliveryBytesUsual = 96

func (r *Reader) deliveries() []Delivery {
	n := r.Count(deliveryBytesMin)
	out := slices.Grow([]Delivery(nil), n)
	for range n {
		d := Delivery{ID: r.MessageID(), Receipt: r.Receipt(), Stream: r.StreamID(), Count: uint32(r.UpTo(1<<32 - 1)),
			PublishedAt: r.Varint(), ExpiresAt: r.Varint(), LeaseUntil: r.Varint()}
		f := r.Flags(2)
		if f&2 != 0 {
			if d.Handoffs = uint16(r.UpTo(math.MaxUint16)); d.Handoffs == 0 {
				r.Fail()
			}
		}
		d.Gone, d.ContentType = f&1 != 0, r.Text()
		if hs := r.Count(2); hs > 0 {
			for range hs {
				d.Headers = append(d.Headers, Header{Name: r.Text(), Value: r.Text()})
			}
		}
		d.Deployment = r.Text()
		if body := r.Bytes(); len(body) > 0 {
			d.Body = body
		}
		if r.Bool() {
			d.Large = r.large()
		}
		if r.Failed {
			return nil
		}
		out = append(out, d)
	}
	return out
}
