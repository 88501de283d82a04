package httpconn

import (
	"io"
	"net/http"
	"strconv"
	"sync"
	"time"

	"tercet.dev/tercet/server/wire"
)

const (
	// directBuffer is the size of the read buffer, which a request head must fit. net/http uses the same size.
	directBuffer = 4 << 10
	// directBodyMax limits request bodies in this package's own HTTP/1.1 loop. The loop discards what a handler leaves unread, to keep the connection
	// usable. net/http discards up to the same size.
	directBodyMax = 256<<10 - 1
	// watchEvery is how often the connection of a running request is checked for a disconnect.
	watchEvery = 100 * time.Millisecond
)

// Response is the http.ResponseWriter of this package's own HTTP/1.1 loop. A response is sent with one write, unless it reaches flushAfter or the
// handler flushes it.
type Response struct {
	d      *direct
	header http.Header
	status int
	buf    *buffer // response bytes that the handler has written and that are not sent yet
	// headSent is set once the status line and headers are committed. chunked is set if the body's length was unknown then.
	headSent, chunked bool
	close             bool
	err               error
}

func (w *Response) reset() {
	clear(w.header)
	*w = Response{d: w.d, header: w.header, buf: getBuffer()}
}

// Header implements http.ResponseWriter.
func (w *Response) Header() http.Header { return w.header }

// WriteHeader implements http.ResponseWriter.
func (w *Response) WriteHeader(status int) {
	if w.status == 0 {
		w.status = status
	}
}

// Write implements http.ResponseWriter.
func (w *Response) Write(p []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	if len(p) >= flushAfter {
		return len(p), w.send(p, false)
	}
	w.buf.b = append(w.buf.b, p...)
	if len(w.buf.b) >= flushAfter {
		return len(p), w.send(nil, false)
	}
	return len(p), w.err
}

// FlushError is called by http.ResponseController.
func (w *Response) FlushError() error { return w.send(nil, false) }

// SetReadDeadline is called by http.ResponseController.
func (w *Response) SetReadDeadline(t time.Time) error {
	w.d.readUntil = time.Time{}
	return w.d.conn.SetReadDeadline(t)
}

// SetWriteDeadline is called by http.ResponseController.
func (w *Response) SetWriteDeadline(t time.Time) error {
	w.d.writeUntil = time.Time{}
	return w.d.conn.SetWriteDeadline(t)
}

func (w *Response) end() error {
	w.WriteHeader(http.StatusOK)
	return w.send(nil, true)
}

// send writes the buffered bytes, followed by p. last ends the response.
func (w *Response) send(p []byte, last bool) error {
	if w.err != nil {
		return w.err
	}
	out := getBuffer()
	defer putBuffer(out)
	b := out.b
	size := len(w.buf.b) + len(p)
	if !w.headSent {
		b = w.appendHead(b, size, last)
	}
	if w.chunked && size > 0 {
		b = strconv.AppendInt(b, int64(size), 16)
		b = append(b, "\r\n"...)
	}
	b = append(b, w.buf.b...)
	w.buf.b = w.buf.b[:0]
	if len(p) > 0 {
		// Like net/http, send the start of p together with the buffered bytes. The parser of @vercel/queue 0.1.1 fails on a long body
		// if its part's headers arrive alone.
		n := min(len(p), directBuffer)
		b = append(b, p[:n]...)
		if _, w.err = w.d.conn.Write(b); w.err == nil && n < len(p) {
			_, w.err = w.d.conn.Write(p[n:])
		}
		b = b[:0]
	}
	if w.chunked && size > 0 {
		b = append(b, "\r\n"...)
	}
	if w.chunked && last {
		b = append(b, "0\r\n\r\n"...)
	}
	if len(b) > 0 && w.err == nil {
		_, w.err = w.d.conn.Write(b)
	}
	out.b = b
	return w.err
}

// appendHead appends the status line and headers, as net/http would write them.
func (w *Response) appendHead(b []byte, size int, last bool) []byte {
	w.headSent = true
	if body := &w.d.body; body.left > 0 && w.header["Connection"] == nil {
		// Discard the unread body first: the client may not read until it has sent everything, and the next request follows the body.
		if _, err := io.Copy(io.Discard, body); err != nil {
			w.header["Connection"] = []string{"close"}
		}
	}
	w.close = w.header["Connection"] != nil
	_, sized := w.header["Content-Length"]
	b = append(b, "HTTP/1.1 "...)
	b = strconv.AppendInt(b, int64(w.status), 10)
	b = append(b, ' ')
	b = append(b, http.StatusText(w.status)...)
	b = append(b, "\r\n"...)
	head := buffer{b}
	_ = w.header.Write(&head)
	b = w.d.appendDate(head.b)
	switch {
	case sized || w.status == http.StatusNoContent:
	case last:
		b = append(b, "Content-Length: "...)
		b = strconv.AppendInt(b, int64(size), 10)
		b = append(b, "\r\n"...)
	default:
		w.chunked = true
		b = append(b, "Transfer-Encoding: chunked\r\n"...)
	}
	return append(b, "\r\n"...)
}

func (d *direct) appendDate(b []byte) []byte {
	if at := time.Now(); at.Unix() != d.dateAt {
		d.dateAt = at.Unix()
		d.date = at.UTC().AppendFormat(append(d.date[:0], "Date: "...), http.TimeFormat+"\r\n")
	}
	return append(b, d.date...)
}

// Memo returns what SetMemo stored for an earlier request of this connection, as long as the header fields have not changed.
func (w *Response) Memo() any { return w.d.memo }

// SetMemo caches a value derived only from the request's headers, for later requests on the connection that repeat them.
func (w *Response) SetMemo(v any) { w.d.memo = v }

// Untouched reports whether the request body has been read and no response header but the node's role is set, so that the method
// Created may write the response directly.
func (w *Response) Untouched() bool {
	return !w.headSent && len(w.header) == len(w.header[wire.HeaderRole]) && w.d.body.left == 0 && w.err == nil
}

// Created writes the 201 response to a single-message publish. The bytes are the same as through Header and Write, but filling the header
// map would double this package's cost per request.
func (w *Response) Created(position, term uint64, zones int, id, requestID string) {
	b := append(w.buf.b, "HTTP/1.1 201 Created\r\nContent-Type: "+wire.MediaJSON+"\r\n"+wire.HeaderPosition+": "...)
	b = strconv.AppendUint(b, position, 10)
	for _, role := range w.header[wire.HeaderRole] {
		b = append(b, "\r\n"+wire.HeaderRole+": "...)
		b = append(b, role...)
	}
	b = append(b, "\r\n"+wire.HeaderTerm+": "...)
	b = strconv.AppendUint(b, term, 10)
	b = append(b, "\r\n"+wire.HeaderZones+": "...)
	b = strconv.AppendInt(b, int64(zones), 10)
	b = append(b, "\r\n"+wire.HeaderMessageID+": "...)
	b = append(b, id...)
	b = append(b, "\r\n"+wire.HeaderRequestID+": "...)
	b = append(b, requestID...)
	b = w.d.appendDate(append(b, "\r\n"...))
	const before, behind = `{"messageId":"`, `"}`
	b = append(b, "Content-Length: "...)
	b = strconv.AppendInt(b, int64(len(before)+len(id)+len(behind)), 10)
	b = append(b, "\r\n\r\n"+before...)
	b = append(b, id...)
	w.buf.b = append(b, behind...)
	// The response is only buffered here. It is sent after the handler has returned and released its resources.
	w.status, w.headSent = http.StatusCreated, true
}

// Write implements io.Writer, for http.Header.Write.
func (b *buffer) Write(p []byte) (int, error) {
	b.b = append(b.b, p...)
	return len(p), nil
}

// WriteString implements io.StringWriter.
func (b *buffer) WriteString(s string) (int, error) {
	b.b = append(b.b, s...)
	return len(s), nil
}

// flushAfter is how many bytes of a response are buffered before they are sent.
const flushAfter = 16 << 10

// buffer is a pooled byte slice, so that an idle connection holds none.
type buffer struct{ b []byte }

var buffers = sync.Pool{New: func() any { return &buffer{make([]byte, 0, directBuffer)} }}

func getBuffer() *buffer { return buffers.Get().(*buffer) }

func putBuffer(buf *buffer) {
	buf.b = buf.b[:0]
	buffers.Put(buf)
}
