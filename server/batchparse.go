package server

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"mime"
	"net/http"
	"net/textproto"
	"strings"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// partHeadBytesMax limits the header block of one message in a batch.
const partHeadBytesMax = limits.HeaderBytesMax + 4<<10

// batchBoundary returns the boundary of a multipart batch, or "" if the batch uses the compact framing.
func batchBoundary(h http.Header) (boundary string, e *errs.Error) {
	value, _, e := singleHeader(h, "Content-Type")
	if e != nil {
		return "", e
	}
	if value == wire.MediaBatch {
		return "", nil
	}
	media, params, err := mime.ParseMediaType(value)
	if err == nil && media == wire.MediaBatch {
		return "", nil
	}
	boundary = params["boundary"]
	if err != nil || media != wire.MediaMultipart || len(boundary) == 0 || len(boundary) > 70 || !request.ValidValue(boundary) {
		return "", errs.New(errs.InvalidHeader, "Content-Type must be %s with a boundary of 1 to 70 characters, or %s", wire.MediaMultipart, wire.MediaBatch)
	}
	return boundary, nil
}

// defaults reads the request headers that apply to every message of the batch.
func (b *batch) defaults(h http.Header) *errs.Error {
	b.base.init()
	for _, name := range [...]string{wire.HeaderRetention, wire.HeaderDelay, wire.HeaderDeployment, wire.HeaderKey, wire.HeaderConcurrencyKey,
		wire.HeaderDebounceKey, wire.HeaderDebounceMaxWait, wire.HeaderPriority, wire.HeaderRouting} {
		value, present, e := singleHeader(h, name)
		if e != nil {
			return e
		}
		if present {
			if e := b.base.set(name, value); e != nil {
				return e
			}
		}
	}
	if _, present := h[wire.HeaderHoldGroup]; present {
		return errs.New(errs.InvalidHeader, "a batch does not support holds: send the message on its own")
	}
	if _, present := h[wire.HeaderIdempotencyKey]; present {
		return errs.New(errs.InvalidHeader, "set %s on each message of a batch, not on the request", wire.HeaderIdempotencyKey)
	}
	return nil
}

// add validates one message of the batch, whose body is at the given extent of src, and records it or its error. An error that add returns
// fails the whole request.
func (b *batch) add(head []byte, src source, at extent) *errs.Error {
	most := b.regional.batchMax()
	inMemory, isInMemory := src.(memory)
	if b.bulk && isInMemory {
		most = limits.BulkMessagesMax
	}
	if len(b.failures) == most {
		return errs.New(errs.InvalidBody, "the batch has more than %d messages", most)
	}
	if b.head == nil || !bytes.Equal(head, b.head) {
		b.err = b.parseHead(head)
		b.head = head
	}
	e := b.err
	if most := max(b.bodyMax, limits.MessageBytesMax); e == nil && at.len() > most {
		e = errs.New(errs.MessageTooLarge, "the message has %d bytes; the limit is %d", at.len(), most)
	}
	msg := &b.parsed.msg
	if e == nil {
		e = b.exchange.checkLongTimes(msg)
	}
	if e == nil && b.regional != nil {
		var prepared proto.NewMessage
		prepared, e = b.regional.prepare(*msg, len(b.failures), at.len(), head)
		msg = &prepared
	}
	b.failures = append(b.failures, e)
	if e == nil {
		b.messages = append(b.messages, *msg)
		b.extents = append(b.extents, at)
		b.longest = max(b.longest, at.len())
		if isInMemory {
			b.messages[len(b.messages)-1].Body = inMemory[at.from:at.to]
		}
	}
	return nil
}

func (b *batch) parseHead(head []byte) *errs.Error {
	last := b.parsed.msg.ContentType
	b.parsed = b.base
	if len(head) > partHeadBytesMax {
		return errs.New(errs.InvalidHeader, "the message's headers have more than %d bytes", partHeadBytesMax)
	}
	p := &b.parsed
	var seen uint
	for len(head) > 0 {
		var line []byte
		line, head, _ = bytes.Cut(head, []byte{'\n'})
		line = bytes.TrimSuffix(line, []byte{'\r'})
		colon := bytes.IndexByte(line, ':')
		if colon <= 0 {
			return errs.New(errs.InvalidHeader, "the message has a malformed header line")
		}
		name, value := line[:colon], bytes.Trim(line[colon+1:], " \t")
		canonical, bit := partHeader(name)
		switch {
		case bit != 0:
			if seen&bit != 0 {
				return errs.New(errs.InvalidHeader, "%s appears more than once", canonical)
			}
			seen |= bit
			text := last
			if bit != 1 || string(value) != last {
				text = string(value)
			}
			if e := p.set(canonical, text); e != nil {
				return e
			}
		case !request.ValidToken(string(name)) || !request.ValidValue(string(value)):
			return errs.New(errs.InvalidHeader, "the message has a malformed header line")
		default:
			canonical = textproto.CanonicalMIMEHeaderKey(string(name))
			if !stored(canonical) || b.dropped.has(canonical) {
				if unknownHeader(canonical) {
					b.unknown.note(canonical)
				}
				continue
			}
			if e := p.addHeader(strings.ToLower(string(name)), string(value)); e != nil {
				return e
			}
		}
	}
	if e := p.finish(); e != nil {
		return e
	}
	if e := cmp.Or(b.exchange.checkDebounce(&p.msg), b.checkPriority(&p.msg)); e != nil {
		return e
	}
	return b.server.checkKey(&p.msg)
}

// partHeader returns the canonical name of a header that the protocol interprets, and a distinct bit for detecting duplicates. The bit
// is 1 for Content-Type and 0 for an application header.
func partHeader(name []byte) (canonical string, bit uint) {
	var candidates [2]string
	switch len(name) {
	case len("Content-Type"):
		candidates[0] = "Content-Type"
		bit = 1
	case len(wire.HeaderRetention):
		candidates[0] = wire.HeaderRetention
		bit = 2
	case len(wire.HeaderIdempotencyKey):
		candidates = [2]string{wire.HeaderIdempotencyKey, wire.HeaderDebounceKey}
		bit = 4
	case len(wire.HeaderDelay):
		candidates = [2]string{wire.HeaderDelay, wire.HeaderDeployment}
		bit = 16
	case len(wire.HeaderKey):
		candidates[0] = wire.HeaderKey
		bit = 64
	case len(wire.HeaderConcurrencyKey):
		candidates = [2]string{wire.HeaderConcurrencyKey, wire.HeaderDebounceMaxWait}
		bit = 128
	case len(wire.HeaderPriority):
		candidates[0] = wire.HeaderPriority
		bit = 512
	}
	for i, c := range candidates {
		if c != "" && len(c) == len(name) && strings.EqualFold(c, string(name)) {
			return c, bit << i
		}
	}
	return "", 0
}

func (b *batch) parse(src source, boundary string) *errs.Error {
	if boundary == "" {
		return b.parseFrames(src)
	}
	return b.parseMultipart(src, boundary)
}

func (b *batch) parseFrames(src source) *errs.Error {
	malformed := func() *errs.Error {
		return errs.New(errs.InvalidBody, "frame %d of the batch is malformed or ends early", len(b.failures)+1)
	}
	for at, size := int64(0), src.size(); at < size; {
		prefix, e := src.bytes(at, min(at+2*binary.MaxVarintLen64, size))
		if e != nil {
			return e
		}
		head, frame, err := wire.FrameHead(prefix, size-at)
		if err != nil {
			return malformed()
		}
		body := extent{at + head.From + head.Length, at + frame}
		// An oversized header block fails only this message, not the batch. Read just enough of the block to tell that it exceeds the
		// limit.
		text, e := src.bytes(at+head.From, at+head.From+min(head.Length, partHeadBytesMax+1))
		if e != nil {
			return e
		}
		if e := b.add(text, src, body); e != nil {
			return e
		}
		at += frame
	}
	return b.checkNotEmpty()
}

func (b *batch) checkNotEmpty() *errs.Error {
	if len(b.failures) == 0 {
		return errs.New(errs.InvalidBody, "the batch has no message")
	}
	return nil
}

// parseMultipart parses a multipart body. Nothing may precede the first delimiter, and only white space may follow the last.
func (b *batch) parseMultipart(src source, boundary string) *errs.Error {
	malformed := func(what string) *errs.Error {
		return errs.New(errs.InvalidBody, "part %d of the batch: %s", len(b.failures)+1, what)
	}
	// Every delimiter except the first includes the preceding CR LF.
	delimiter := append(append(make([]byte, 0, len(boundary)+4), "\r\n--"...), boundary...)
	size := src.size()
	at := int64(len(delimiter) - 2)
	if begin, e := src.bytes(0, min(at, size)); e != nil {
		return e
	} else if !bytes.Equal(begin, delimiter[2:]) {
		return errs.New(errs.InvalidBody, "the batch does not begin with its boundary")
	}
	for {
		// at is the offset just after a multipart delimiter.
		behind, e := src.bytes(at, min(at+2, size))
		if e != nil {
			return e
		}
		if string(behind) == "--" {
			rest, e := src.bytes(at+2, min(at+2+partHeadBytesMax, size))
			if e != nil {
				return e
			}
			if len(bytes.Trim(rest, " \t\r\n")) > 0 || size-at-2 > partHeadBytesMax {
				return malformed("data after the last delimiter")
			}
			return b.checkNotEmpty()
		}
		if string(behind) != "\r\n" {
			return malformed("no CR LF after the delimiter")
		}
		// Start the multipart part at the CR LF after the delimiter, so that the search for the next delimiter also finds an empty part.
		part := extent{from: at}
		for from := at; part.to == 0; {
			i, e := src.index(from, size, delimiter)
			if e != nil {
				return e
			}
			if i < 0 {
				return malformed("the body ends before the last delimiter")
			}
			from = i + int64(len(delimiter))
			rest, e := src.bytes(from, min(from+2, size))
			switch {
			case e != nil:
				return e
			case string(rest) == "\r\n", string(rest) == "--":
				part.to, at = i, from
			case len(rest) > 0 && strings.IndexByte(" \t\r\n-", rest[0]) >= 0:
				// Some multipart parsers would take this line for a delimiter and others for content, so reject it.
				return malformed("no CR LF after the delimiter")
			}
		}
		blank, e := src.index(part.from, part.to, []byte("\r\n\r\n"))
		if e != nil {
			return e
		}
		if blank < 0 {
			return malformed("no empty line after the headers")
		}
		// An oversized header block fails only this message, not the batch. Read just enough of the block to tell that it exceeds the
		// limit.
		head, e := src.bytes(part.from, min(blank, part.from+partHeadBytesMax+3))
		if e != nil {
			return e
		}
		if len(head) >= 2 {
			head = head[2:]
		}
		if bytes.Count(head, []byte("\n")) != bytes.Count(head, []byte("\r\n")) {
			// Some parsers accept a bare LF as a line end, and would end the header block elsewhere.
			return malformed("a header line that does not end in CR LF")
		}
		if e := b.add(head, src, extent{blank + 4, part.to}); e != nil {
			return e
		}
	}
}
