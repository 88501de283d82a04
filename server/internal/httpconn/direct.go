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

// direct serves one connection on a fast path that bypasses net/http's server, for as long as the requests are plain HTTP/1.1 ones. Nearly
// all queue requests qualify. At the first one that does not, net/http takes over the connection and the buffered bytes. Handlers see
// net/http's usual types.
type direct struct {
	s    *Server
	conn *headConn
	in   *bufio.Reader

	// line and fields are the previous request's request line and header block. Most clients repeat them, and then they are not parsed
	// again.
	line, fields string
	// memo caches what the handler has parsed from the request headers, for as long as the client repeats them.
	memo     any
	request  *http.Request
	body     directBody
	response Response

	// cancel cancels the context that all requests of the connection share.
	cancel context.CancelFunc
	// watch is the timer that periodically checks whether the client has disconnected. It keeps running across requests, because resetting
	// a timer costs as much as parsing a request.
	watch *time.Timer
	// watching is set while the disconnect timer runs. finished stops it for good.
	watching, finished atomic.Bool
	requests           atomic.Uint32
	// requestsAtCheck is the connection's request count at the last check for a disconnect.
	requestsAtCheck uint32

	// now caches the time at which the current request was parsed, or the previous request finished.
	now time.Time
	// readUntil and writeUntil are the connection's deadlines, zero when unknown.
	readUntil, writeUntil time.Time
	// date caches the Date header line for the Unix second dateAt.
	date   []byte
	dateAt int64
}

func newDirect(s *Server, c *headConn) *direct {
	ctx, cancel := context.WithCancel(connContext(context.Background(), c))
	d := &direct{s: s, conn: c, in: bufio.NewReaderSize(c.Conn, directBuffer), cancel: cancel}
	d.request = (&http.Request{
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1, URL: new(url.URL), Header: make(http.Header),
		RemoteAddr: c.RemoteAddr().String(),
	}).WithContext(ctx)
	d.body.d, d.response.d, d.response.header = d, d, make(http.Header)
	d.watch = time.AfterFunc(time.Hour, d.checkDisconnect)
	return d
}

// serveDirect serves a connection on the fast path, without net/http. It reports true if net/http must take over, false if it is closed.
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
		if c.raw != nil && !seesHangUpBehindData || !d.parse() {
			rest, _ := d.in.Peek(d.in.Buffered())
			c.replay = bytes.Clone(rest)
			return true
		}
		answered := d.now
		d.now = time.Now()
		if d.now.Sub(answered) > watchEvery && c.hungUp() {
			d.cancel() // the client gave up while its request was in the socket buffer, for example while this process was paused
		}
		if !d.serve() {
			_, _ = io.Copy(io.Discard, &d.body) // closing with unread input would reset the connection and lose the response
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
		_, _ = d.in.Discard(1) // cannot fail: the bytes are buffered
	}
}

// extend sets a connection deadline to now plus the duration by, and returns it. It keeps the old deadline if that is off by at most 1/64
// of the duration, because setting a deadline costs as much as parsing a request.
func (d *direct) extend(until time.Time, by time.Duration, set func(time.Time) error) time.Time {
	if until.Sub(d.now) > by-by/64 {
		return until
	}
	until = d.now.Add(by)
	_ = set(until) // fails only on a closed connection, which the next read or write reports
	return until
}

// parse consumes the next request's head. If net/http must handle the request, it consumes nothing and reports false.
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
	_, _ = d.in.Discard(end + 4) // cannot fail: the bytes are buffered
	d.body.left, d.body.timed = d.request.ContentLength, false
	d.request.Body = http.NoBody
	if d.body.left > 0 {
		d.request.Body = &d.body
	}
	return true
}

// parseLine accepts an HTTP/1.1 POST, DELETE or PATCH whose path is under DirectPrefix and has no escapes or query.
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

func plainText(s, also string) bool {
	for i := 0; i < len(s); i++ {
		c := s[i]
		if (c|0x20 < 'a' || c|0x20 > 'z') && (c < '0' || c > '9') && strings.IndexByte(also, c) < 0 {
			return false
		}
	}
	return true
}

// serve runs the handler and reports whether the connection can be reused.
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
			again = false // close the connection after a panic, so that a partial response does not look complete
			if e, ok := p.(error); !ok || !errors.Is(e, http.ErrAbortHandler) {
				d.s.config.Log.Error("panic in a response", "panic", p, "stack", string(debug.Stack()))
			}
		}
	}()
	d.s.config.Handler(w, d.request)
	return w.end() == nil && !w.close
}

// checkDisconnect cancels the current request if it has run since the last check and its client has disconnected. It stops the timer
// while the connection is idle.
func (d *direct) checkDisconnect() {
	if d.finished.Load() {
		return
	}
	if d.conn.state.Load() != connBusy {
		d.watching.Store(false)
		if d.conn.state.Load() != connBusy || !d.watching.CompareAndSwap(false, true) {
			return // the next request restarts the disconnect timer
		}
	}
	requests := d.requests.Load()
	if requests == d.requestsAtCheck && d.conn.hungUp() {
		d.cancel()
		return
	}
	d.requestsAtCheck = requests
	d.watch.Reset(watchEvery)
}

type directBody struct {
	d    *direct
	left int64
	// timed is set once the read deadline is set. A body that arrived with the head needs none.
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
