package httpconn

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/textproto"
	"net/url"
	"runtime/debug"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/server/wire"
)

// direct serves a connection without net/http, as long as its requests are as plain as nearly all requests of the queue
// protocol are: see parse. At the first other one the connection is net/http's, together with what has been read of it.
// Requests and answers are those of net/http, and so are the handlers.
type direct struct {
	s    *Server
	conn *headConn
	in   *bufio.Reader

	// line and fields are the last request's head, which most clients repeat: what is repeated is not parsed again.
	line, fields string
	// memo is what the handler has derived from fields.
	memo     any
	request  *http.Request
	body     directBody
	response Response

	// cancel ends the requests' context.
	cancel context.CancelFunc
	// watch looks for clients that hang up, while watching is set; over ends that. It runs on from one request to the next, since
	// setting a timer costs as much as parsing a request. looked is the number of requests when it last looked.
	watch              *time.Timer
	watching, finished atomic.Bool
	requests           atomic.Uint32
	requestsAtCheck    uint32

	// now is about when the request came or, after it, when it was answered.
	now time.Time
	// readUntil and writeUntil are the connection's deadlines, zero when unknown.
	readUntil, writeUntil time.Time
	// date is the text of the second dateAt, for the head of an answer.
	date   []byte
	dateAt int64
}

func newDirect(s *Server, c *headConn) *direct {
	ctx, cancel := context.WithCancel(context.Background())
	d := &direct{s: s, conn: c, in: bufio.NewReaderSize(c.Conn, directBuffer), cancel: cancel}
	d.request = (&http.Request{
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1, URL: new(url.URL), Header: make(http.Header),
		RemoteAddr: c.RemoteAddr().String(),
	}).WithContext(ctx)
	d.body.d, d.response.d, d.response.header = d, d, make(http.Header)
	d.watch = time.AfterFunc(time.Hour, d.checkDisconnect)
	return d
}

// serveDirect serves the connection and reports whether it is left to net/http.
func (s *Server) serveDirect(c *headConn) bool {
	d := newDirect(s, c)
	defer d.cancel()
	defer func() {
		d.finished.Store(true)
		d.watch.Stop()
	}()
	c.SetReadDeadline(c.accepted.Add(s.config.FirstByteTimeout))
	for {
		if !d.await() || !c.begin() {
			c.Close()
			return false
		}
		if !d.parse() {
			rest, _ := d.in.Peek(d.in.Buffered())
			c.replay = bytes.Clone(rest)
			return true
		}
		answered := d.now
		if d.now = time.Now(); d.now.Sub(answered) > watchEvery && hungUp(c.Conn) {
			d.cancel() // the request has waited while this process stood still, and nobody waits for its answer
		}
		if !d.serve() {
			_, _ = io.Copy(io.Discard, &d.body) // closing on top of it would take the answer back
			c.Close()
			return false
		}
		c.state.Store(connIdle)
		d.now = time.Now()
		d.readUntil = d.extend(d.readUntil, s.config.IdleTimeout, c.SetReadDeadline)
	}
}

// await waits for the first byte of the next request. Like net/http, it skips up to four CR or LF bytes after a POST: some
// clients end the body with a line break that Content-Length does not count.
func (d *direct) await() bool {
	for skipped := 0; ; skipped++ {
		next, err := d.in.Peek(1)
		if err != nil {
			return false
		}
		if next[0] != '\r' && next[0] != '\n' || skipped == 4 || d.request.Method != http.MethodPost {
			return true
		}
		_, _ = d.in.Discard(1) // it is there
	}
}

// extend moves a deadline to the given time from now, unless it is nearly there: that, too, costs as much as parsing a request.
func (d *direct) extend(until time.Time, by time.Duration, set func(time.Time) error) time.Time {
	if until.Sub(d.now) > by-by/64 {
		return until
	}
	until = d.now.Add(by)
	_ = set(until) // on a closed connection, which the next call notices
	return until
}

// parse takes the next request's head and reports false, with nothing taken, for one that is left to net/http.
func (d *direct) parse() bool {
	buffered, _ := d.in.Peek(d.in.Buffered())
	end := bytes.Index(buffered, []byte("\r\n\r\n"))
	if end < 0 {
		return false
	}
	line, fields, _ := bytes.Cut(buffered[:end+2], []byte("\r\n"))
	if (string(line) != d.line || d.line == "") && !d.parseLine(string(line)) {
		return false
	}
	if (string(fields) != d.fields || d.fields == "") && !d.parseFields(string(fields)) {
		return false
	}
	_, _ = d.in.Discard(end + 4) // it is there
	d.body.left, d.body.timed = d.request.ContentLength, false
	d.request.Body = http.NoBody
	if d.body.left > 0 {
		d.request.Body = &d.body
	}
	return true
}

// parseLine reads a request line: a call of the queue protocol whose path means what it says.
func (d *direct) parseLine(line string) bool {
	d.line = ""
	method, rest, _ := strings.Cut(line, " ")
	path, proto, _ := strings.Cut(rest, " ")
	if proto != "HTTP/1.1" || method != http.MethodPost && method != http.MethodDelete && method != http.MethodPatch {
		return false
	}
	if !strings.HasPrefix(path, d.s.config.DirectPrefix) || !plainText(path, "/-_.~") {
		return false
	}
	d.line, d.request.Method, d.request.RequestURI, d.request.URL.Path = line, method, path, path
	return true
}

// parseFields reads a block of header lines, each ended by CR LF.
func (d *direct) parseFields(fields string) bool {
	d.fields, d.memo = "", nil
	r, h := d.request, d.request.Header
	clear(h)
	r.Host, r.ContentLength = "", 0
	values := make([]string, strings.Count(fields, "\r\n"))
	for rest := fields; rest != ""; values = values[1:] {
		var line string
		line, rest, _ = strings.Cut(rest, "\r\n")
		name, value, ok := strings.Cut(line, ":")
		if !ok || name == "" || !plainText(name, "-_") {
			return false
		}
		value = strings.Trim(value, " \t")
		for i := 0; i < len(value); i++ {
			if value[i] < ' ' || value[i] > '~' {
				return false
			}
		}
		name = textproto.CanonicalMIMEHeaderKey(name)
		switch name {
		case "Host":
			if r.Host != "" || value == "" || !plainText(value, "-.:[]") {
				return false
			}
			r.Host = value
			continue
		case "Content-Length":
			n, err := strconv.ParseUint(value, 10, 63)
			if err != nil || n > directBodyMax || h[name] != nil {
				return false
			}
			r.ContentLength = int64(n)
		case "Connection":
			if !strings.EqualFold(value, "keep-alive") {
				return false
			}
		case "Transfer-Encoding", "Expect", "Upgrade", "Trailer", "Pragma", "Http2-Settings", wire.HeaderWait:
			return false
		}
		if h[name] != nil {
			h[name] = append(h[name], value)
			continue
		}
		values[0] = value
		h[name] = values[:1:1]
	}
	if r.Host == "" {
		return false
	}
	d.fields = fields
	return true
}

// plainText reports whether s has only letters, digits, and what also holds.
func plainText(s, also string) bool {
	for i := 0; i < len(s); i++ {
		c := s[i]
		if (c|0x20 < 'a' || c|0x20 > 'z') && (c < '0' || c > '9') && strings.IndexByte(also, c) < 0 {
			return false
		}
	}
	return true
}

// serve has the request answered and reports whether the connection can have another one.
func (d *direct) serve() (again bool) {
	w := &d.response
	w.reset()
	d.writeUntil = d.extend(d.writeUntil, d.s.HTTP.WriteTimeout, d.conn.SetWriteDeadline)
	d.requests.Add(1)
	if !d.watching.Load() {
		d.watching.Store(true)
		d.watch.Reset(watchEvery)
	}
	defer func() {
		putBuffer(w.buf)
		w.buf = nil
		if p := recover(); p != nil {
			again = false // what was sent of the answer is not to be taken for all of it
			if e, ok := p.(error); !ok || !errors.Is(e, http.ErrAbortHandler) {
				d.s.config.Log.Error("panic in an answer", "panic", p, "stack", string(debug.Stack()))
			}
		}
	}()
	d.s.config.Handler(w, d.request)
	return w.end() == nil && !w.close
}

// checkDisconnect ends the request of a client that has hung up: nobody waits for what it asked.
func (d *direct) checkDisconnect() {
	if d.finished.Load() {
		return
	}
	if d.conn.state.Load() != connBusy {
		d.watching.Store(false)
		if d.conn.state.Load() != connBusy || !d.watching.CompareAndSwap(false, true) {
			return // the next request sees that nobody watches
		}
	}
	requests := d.requests.Load()
	if requests == d.requestsAtCheck && hungUp(d.conn.Conn) {
		d.cancel()
		return
	}
	d.requestsAtCheck = requests
	d.watch.Reset(watchEvery)
}

// directBody is the body of a request.
type directBody struct {
	d    *direct
	left int64
	// timed is set once the connection has a deadline for it. One that comes with its head needs none.
	timed bool
}

// Read implements io.Reader.
func (b *directBody) Read(p []byte) (int, error) {
	if b.left == 0 {
		return 0, io.EOF
	}
	if b.d.in.Buffered() == 0 && !b.timed {
		b.timed = true
		_ = b.d.response.SetReadDeadline(time.Now().Add(b.d.s.config.BodyTimeout))
	}
	n, err := b.d.in.Read(p[:min(int64(len(p)), b.left)])
	b.left -= int64(n)
	switch {
	case b.left == 0:
		err = io.EOF
	case errors.Is(err, io.EOF):
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

// Close implements io.Closer.
func (b *directBody) Close() error { return nil }
