package server

import (
	"crypto/rand"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"time"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/latin1"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// Content-Type values, shared by all responses. net/http does not modify them.
var (
	ndjsonType = []string{wire.MediaNDJSON}
	batchType  = []string{wire.MediaBatch}
)

// flushAfter is how many bytes are buffered before a flush. A response of small messages is thus one write, and a large message is
// sent before the next one is encoded.
const flushAfter = 16 << 10

// flushFramesAfter is how many bytes are buffered before a flush in a compact-framed response of many small messages. It exceeds
// flushAfter, because each flush costs up to three system calls.
const flushFramesAfter = 256 << 10

// bodyWithHead is how much of a large body is buffered together with its part's headers.
const bodyWithHead = 2 << 10

// partHeadBytes estimates the size of a delivered message's headers.
const partHeadBytes = 320

// deliver writes messages in the requested format, flushing as the buffer fills.
func (x *exchange) deliver(o receiveOptions, messages []proto.Delivery) *errs.Error {
	if o.confirmsSuspects {
		x.offerSuspects(messages)
	}
	f, n := o.format, 0
	size, buffered := int64(0), 0
	for i := range messages {
		// Skip a message that expired after it was leased.
		if !messages[i].Gone {
			n++
			if messages[i].Large != nil {
				size += largeMemory
			}
			size += int64(len(messages[i].Body))
			if len(messages[i].Body) < flushAfter {
				buffered += partHeadBytes + len(messages[i].Body)
			}
		}
	}
	h := x.W.Header()
	h[wire.HeaderRequestID] = []string{x.RequestID()}
	if n == 0 {
		x.NoteUnavailable()
		x.W.WriteHeader(http.StatusNoContent)
		return nil
	}
	sealer, e := x.Sealer()
	if e != nil {
		return e
	}
	x.ChargeBytes(size)
	h["Cache-Control"] = request.NoStore
	h["X-Content-Type-Options"] = request.NoSniff
	m := messageWriter{x: x, f: f, sealer: sealer, flushAt: flushAfter, out: chunker{w: x.W, r: x.R}}
	room := request.SmallBuffer
	if f == formatFrames && buffered > flushAfter {
		m.flushAt, room = flushFramesAfter, min(buffered, flushFramesAfter+2*flushAfter)
		x.ChargeBytes(int64(room))
	}
	m.buf = request.GetBuffer(room)
	defer request.PutBuffer(m.buf)
	switch f {
	case formatMultipart:
		m.boundary, m.long = newBoundary(), mayFillSDKBuffer(messages)
		h["Content-Type"] = []string{wire.MediaMultipart + "; boundary=" + m.boundary}
	case formatNDJSON:
		h["Content-Type"] = ndjsonType
	case formatJSON:
		h["Content-Type"] = request.JSONType
	case formatFrames:
		h["Content-Type"] = batchType
	}
	for i := range messages {
		if messages[i].Gone {
			continue
		}
		if err := m.write(&messages[i]); err != nil {
			x.Outcome = request.OutcomeGone
			switch {
			case errors.Is(err, integrity.ErrUnavailable):
				x.takeBack(messages[i:i+1], proto.TakeBack, integrity.RedeliveryDelay)
				x.takeBack(messages[i+1:], proto.TakeBack, 0)
				if !m.sent {
					x.takeBack(messages[:i], proto.TakeBack, 0)
				}
			case m.partsMissing && x.Op == request.OpReceiveID:
				// A receive by ID may have taken over the lease of a push delivery, which must still
				// count. Extending the lease by 0 s ends it.
				x.takeBack(messages[i:], proto.Extend, 0)
			case m.partsMissing:
				x.takeBack(messages[i:], proto.TakeBack, 0)
			}
			return nil
		}
	}
	if err := m.end(); err != nil {
		x.Outcome = request.OutcomeGone
	}
	return nil
}

// takeBack ends the leases of messages whose bodies were not sent. If that fails, the leases expire
// normally.
func (x *exchange) takeBack(messages []proto.Delivery, op proto.SettleOp, delay time.Duration) {
	settle := proto.Settle{Topic: x.Topic, Group: x.Group, Op: op, Visibility: delay}
	for i := range messages {
		if d := &messages[i]; !d.Gone && d.Receipt.Epoch != 0 { // a peek leases nothing
			settle.Receipts = append(settle.Receipts, d.Receipt)
		}
	}
	if len(settle.Receipts) > 0 {
		x.cleanUp(&settle, raft.Default, "cannot end the leases of unsent messages; they will expire")
	}
}

// mayFillSDKBuffer reports whether the multipart form of the messages may exceed sdkBuffer.
func mayFillSDKBuffer(messages []proto.Delivery) bool {
	size := 0
	for i := range messages {
		d := &messages[i]
		if d.Large != nil {
			return true
		}
		size += 2*partHeadBytes + len(d.ContentType) + len(d.Body)
		for _, h := range d.Headers {
			size += len(h.Name) + len(h.Value) + len(": \r\n")
		}
	}
	return size > sdkBuffer
}

// newBoundary returns a multipart boundary with 128 new random bits, so that no stored payload can contain it.
func newBoundary() string {
	var random [16]byte
	rand.Read(random[:])
	text := append(make([]byte, 0, 40), "tercet-"...)
	return string(hex.AppendEncode(text, random[:]))
}

type messageWriter struct {
	x        *exchange
	f        format
	sealer   *proto.Sealer
	boundary string
	buf      *request.Buffer
	flushAt  int
	written  int
	head     []byte
	out      chunker
	// long is set for a multipart response whose part headers need protection: see chunker.
	long bool
	// sent is set once part of the response has been written to the connection.
	sent bool
	// partsMissing is set if this node did not receive a large message's first part in time, so none of its body was sent.
	partsMissing bool
}

func (m *messageWriter) write(d *proto.Delivery) error {
	m.written++
	b := m.buf.B
	switch m.f {
	case formatMultipart:
		if m.written > 1 {
			b = append(b, '\r', '\n')
		}
		b = append(b, '-', '-')
		b = append(b, m.boundary...)
		b = append(b, '\r', '\n')
		b = m.appendHead(b, d, "\r\n")
		b = append(b, '\r', '\n')
		if m.long {
			m.out.protect(len(m.buf.B), len(b))
		}
	case formatFrames:
		m.head = m.appendHead(m.head[:0], d, "\n")
		size := len(d.Body)
		if d.Large != nil {
			size = int(d.Large.Bytes)
		}
		b = wire.AppendFrameHead(b, m.head, size)
	case formatJSON:
		if m.written == 1 {
			b = append(b, `{"messages":[`...)
		} else {
			b = append(b, ',')
		}
		fallthrough
	case formatNDJSON:
		b = m.appendLine(b, d)
	}
	m.buf.B = b
	switch {
	case d.Large != nil:
		return m.writeLarge(d)
	case m.f.base64():
		return m.flush(false)
	case len(d.Body) < flushAfter:
		m.buf.B = append(b, d.Body...)
		return m.flush(false)
	}
	// Write a large body directly, without copying it to the buffer. Only its start goes with the
	// headers, which must not end a chunk (byteChunksAfter).
	body := d.Body
	if m.long {
		m.buf.B, body = append(b, body[:bodyWithHead]...), body[bodyWithHead:]
	}
	if err := m.flush(true); err != nil {
		return err
	}
	if err := m.send(body); err != nil {
		return err
	}
	return http.NewResponseController(m.x.W).Flush()
}

// send writes b in chunks, each with a deadline from the minimum transfer rate. With one deadline for a large response, a client that
// reads nothing could hold its memory for minutes.
func (m *messageWriter) send(b []byte) error {
	for len(b) > 0 {
		n := min(len(b), limits.PartBytes)
		m.x.SetWriteDeadline(int64(n))
		if _, err := m.out.Write(b[:n]); err != nil {
			return err
		}
		b = b[n:]
	}
	return nil
}

// flush writes the buffer if it has reached flushAt, or if always is set.
func (m *messageWriter) flush(always bool) error {
	if len(m.buf.B) < m.flushAt && !always || len(m.buf.B) == 0 {
		return nil
	}
	m.sent = true
	err := m.send(m.buf.B)
	m.buf.B = m.buf.B[:0]
	if err != nil || always {
		return err
	}
	return http.NewResponseController(m.x.W).Flush()
}

// end completes the response. Nothing may follow the last multipart delimiter, not even CR LF: the Vercel SDK's parser fails if that
// arrives in a packet of its own.
func (m *messageWriter) end() error {
	if m.f == formatMultipart {
		m.buf.B = append(m.buf.B, "\r\n--"...)
		m.buf.B = append(m.buf.B, m.boundary...)
		m.buf.B = append(m.buf.B, "--"...)
	}
	if m.f == formatJSON {
		m.buf.B = append(m.buf.B, "]}"...)
	}
	if !m.sent {
		// The whole response is in the buffer, so avoid chunked encoding.
		m.x.W.Header()["Content-Length"] = []string{strconv.Itoa(len(m.buf.B))}
	}
	return m.flush(true)
}

// appendHead appends the headers of a part, each line ended by eol.
func (m *messageWriter) appendHead(b []byte, d *proto.Delivery, eol string) []byte {
	line := func(name, value string) {
		b = append(b, name...)
		b = append(b, ':', ' ')
		b = append(b, value...)
		b = append(b, eol...)
	}
	line("Content-Type", request.ContentType(d))
	b = m.sealer.AppendMessageID(append(b, wire.HeaderMessageID+": "...), d.ID)
	b = append(b, eol...)
	b = m.sealer.AppendReceipt(append(b, wire.HeaderReceipt+": "...), d.Receipt)
	b = append(append(b, m.x.receiptSuffix...), eol...)
	b = append(b, wire.HeaderDeliveryCount+": "...)
	b = strconv.AppendUint(b, uint64(d.Count), 10)
	b = append(b, eol...)
	if d.Handoffs > 0 {
		line(wire.HeaderHandoffCount, strconv.Itoa(int(d.Handoffs)))
	}
	if d.Attempt > 0 {
		line(wire.HeaderAttempt, strconv.FormatUint(uint64(d.Attempt), 10))
	}
	if d.Suspect {
		line(wire.HeaderRunAlone, "true")
	}
	if d.ExpiredLeases > 0 {
		line(wire.HeaderExpiredLeases, strconv.Itoa(int(d.ExpiredLeases)))
	}
	b = append(b, wire.HeaderTimestamp+": "...)
	b = wire.AppendTime(b, d.PublishedAt)
	b = append(b, eol...)
	if d.ExpiresAt > 0 {
		b = append(b, wire.HeaderExpiresAt+": "...)
		b = wire.AppendTime(b, d.ExpiresAt)
		b = append(b, eol...)
	}
	room := limits.HeaderBytesMax
	for _, h := range proto.WithoutDebounce(d.Headers) {
		// Validate the message's headers again on output, because Valkey clients store messages without the HTTP checks.
		room -= len(h.Name) + len(h.Value)
		if room >= 0 && request.ValidToken(h.Name) && request.ValidValue(h.Value) && !deliveryHeader(h.Name) {
			line(h.Name, h.Value)
		}
	}
	return b
}

func (m *messageWriter) appendLine(b []byte, d *proto.Delivery) []byte {
	b = append(b, `{"messageId":"`...)
	b = m.sealer.AppendMessageID(b, d.ID)
	b = append(b, `","receiptHandle":"`...)
	b = m.sealer.AppendReceipt(b, d.Receipt)
	b = append(b, m.x.receiptSuffix...)
	b = append(b, `","deliveryCount":`...)
	b = strconv.AppendUint(b, uint64(d.Count), 10)
	if d.Handoffs > 0 {
		b = strconv.AppendUint(append(b, `,"handoffCount":`...), uint64(d.Handoffs), 10)
	}
	if d.Attempt > 0 {
		b = strconv.AppendUint(append(b, `,"attempt":`...), uint64(d.Attempt), 10)
	}
	b = append(b, `,"timestamp":"`...)
	b = wire.AppendTime(b, d.PublishedAt)
	if d.ExpiresAt > 0 {
		b = append(b, `","expiresAt":"`...)
		b = wire.AppendTime(b, d.ExpiresAt)
	}
	b = append(b, `","contentType":`...)
	b = request.AppendJSON(b, request.ContentType(d))
	if shown := proto.WithoutDebounce(d.Headers); len(shown) > 0 {
		b = append(b, `,"headers":{`...)
		headers := request.HeaderMap(shown)
		for i, name := range slices.Sorted(maps.Keys(headers)) {
			if i > 0 {
				b = append(b, ',')
			}
			b = request.AppendJSON(b, name)
			b = append(b, ':')
			b = request.AppendJSON(b, latin1.ToUTF8(headers[name]))
		}
		b = append(b, '}')
	}
	b = append(b, `,"body":"`...)
	if d.Large != nil {
		return b // a large message's body is streamed afterwards, in parts
	}
	b = base64.StdEncoding.AppendEncode(b, d.Body)
	return append(b, '"', '}', '\n')
}
