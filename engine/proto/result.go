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
	resultSession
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
func AppendResult(b []byte, r *Result) []byte { return r.layout(coder{b: b}, false).b }

// DecodeResult decodes what AppendResult wrote. Bodies point into b.
func DecodeResult(b []byte) (r Result, err error) {
	if f := r.layout(decoder(NewReader(b)), false); !f.done() {
		return Result{}, ErrMalformed
	}
	return r, nil
}

// nestedResult is the layout of a length-prefixed Result inside a transaction's result or an Answer.
func nestedResult(r *Result, f coder) coder {
	return f.nested(func(f coder) coder { return r.layout(f, true) })
}

// fieldFlags returns the flags of the fields that are not zero.
func (r *Result) fieldFlags() (flags int) {
	set := func(flag int, on bool) {
		if on {
			flags |= flag
		}
	}
	set(resultRepeat, r.Repeat)
	set(resultParked, r.Parked)
	set(resultSession, r.Session != 0)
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
	return flags
}

// layout has only the fields that are not zero. A nested result may not contain a transaction's results, which bounds the recursion.
func (r *Result) layout(f coder, nested bool) coder {
	var flags int
	if !f.decoding {
		flags = r.fieldFlags()
	}
	f = unsigned(f.version(resultVersion), math.MaxUint16, &r.Code).int(resultFlagsEnd-1, &flags)
	if f.decoding {
		r.Repeat, r.Parked, r.wrapped = flags&resultRepeat != 0, flags&resultParked != 0, flags&resultWrapped != 0
	}
	if flags&resultSession != 0 {
		f = f.uvarint((*uint64)(&r.Session))
	}
	if p := &r.Published; flags&resultPublished != 0 {
		f = unsigned(f, math.MaxUint16, &p.Shard).uvarint(&p.Index).uint32(&p.Pos).uint32(&p.Count).uvarint(&p.Offset).id(&p.Stream)
	}
	if flags&resultDeliveries != 0 {
		f = f.deliveries(&r.Deliveries)
	}
	if flags&resultCodes != 0 {
		f = f.codes(&r.Codes)
	}
	if flags&resultRetryAfter != 0 {
		ms := r.RetryAfter.Milliseconds()
		f = f.varint(&ms)
		f = f.require(ms >= -advanceLimit && ms <= advanceLimit)
		if f.decoding {
			r.RetryAfter = time.Duration(ms) * time.Millisecond
		}
	}
	if flags&resultInflight != 0 {
		f = f.int(countLimit, &r.Inflight)
	}
	if flags&resultExpiresAt != 0 {
		f = f.varint(&r.ExpiresAt)
	}
	if flags&resultOriginal != 0 {
		f = f.messageID(&r.Original)
	}
	if flags&resultCount != 0 {
		f = f.varint(&r.Count)
	}
	if flags&resultRevision != 0 {
		f = f.uvarint(&r.Revision)
	}
	if flags&resultNext != 0 {
		f = f.uvarint(&r.Next)
	}
	if flags&resultUpload != 0 {
		f = f.uvarint(&r.Upload)
	}
	if flags&resultKinds != 0 {
		f = r.Published.kindsLayout(f)
	}
	if flags&resultStream != 0 {
		f = allocate(&r.Stream).layout(f, nested)
	}
	return f
}

// codes encodes or decodes a list of codes. Every Settle's result has one, so each direction is written out for speed.
func (f coder) codes(v *[]errs.Code) coder {
	if f.decoding {
		r := f.reader()
		for range r.Count(1) {
			*v = append(*v, errs.Code(r.UpTo(math.MaxUint16)))
		}
		return decoder(r)
	}
	f.b = binary.AppendUvarint(f.b, uint64(len(*v)))
	for _, c := range *v {
		f.b = binary.AppendUvarint(f.b, uint64(c))
	}
	return f
}

// kindsLayout has a kind for each message, and an original for each duplicate.
func (p *Published) kindsLayout(f coder) coder {
	duplicates := 0
	f = list(f, &p.Kinds, 1, func(k *MessageKind, f coder) coder {
		f = f.byte((*uint8)(k))
		if *k == KindDuplicate {
			duplicates++
		}
		return f
	})
	f = f.messageIDs(&p.Originals)
	return f.require(uint64(len(p.Kinds)) == uint64(p.Count) && len(p.Originals) == duplicates)
}

// deliveries encodes or decodes a list of deliveries. Every receive has one, so each direction is written out for speed.
func (f coder) deliveries(v *[]Delivery) coder {
	if f.decoding {
		r := f.reader()
		*v = r.deliveries()
		f = decoder(r)
	} else {
		f.b = appendDeliveries(f.b, *v)
	}
	return f
}

// delivery encodes or decodes a list of deliveries that has exactly one item.
func (f coder) delivery(d *Delivery) coder {
	ds := []Delivery{*d}
	f = f.deliveries(&ds)
	f = f.require(len(ds) == 1)
	if f.decoding && !f.failed {
		*d = ds[0]
	}
	return f
}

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
		b = append(b, Flags(d.Gone, d.Handoffs > 0, d.Suspect, d.Attempt > 0, d.ExpiredLeases > 0))
		if d.Handoffs > 0 {
			b = binary.AppendUvarint(b, uint64(d.Handoffs))
		}
		if d.Attempt > 0 {
			b = binary.AppendUvarint(b, uint64(d.Attempt))
		}
		if d.ExpiredLeases > 0 {
			b = append(b, d.ExpiredLeases)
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
		f := r.Flags(5)
		if f&2 != 0 {
			d.Handoffs = uint16(r.UpTo(math.MaxUint16))
			if d.Handoffs == 0 {
				r.Fail()
			}
		}
		if f&8 != 0 {
			d.Attempt = uint32(r.UpTo(math.MaxUint32))
			if d.Attempt == 0 {
				r.Fail()
			}
		}
		if f&16 != 0 {
			d.ExpiredLeases = r.Byte()
			if d.ExpiredLeases == 0 {
				r.Fail()
			}
		}
		d.Gone, d.Suspect, d.ContentType = f&1 != 0, f&4 != 0, r.Text()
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
