package bench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"time"

	"tercet.dev/tercet/internal/errs"
)

// conn is a minimal HTTP/1.1 client for one request at a time. The benchmark shares its CPUs with the servers, so conn writes prebuilt
// requests and parses responses in place, without allocating. It understands only what Tercet's server sends, and returns an error for
// anything else.
type conn struct {
	socket
	used time.Time // when the last request began
	body []byte    // the last response's body; the buffer is reused
	// pieces and out are reusable buffers for the vectored write of a request.
	pieces [2][]byte
	out    net.Buffers
	joined []byte // the request, where TLS would otherwise send its pieces as two records
}

// idleMax is the longest idle time after which a connection is still reused. The server closes it after two idle minutes.
const idleMax = time.Minute

// newConn returns a client that connects lazily to addrs[first], and moves to the next address after a failure.
func newConn(addrs []string, first int, timeout time.Duration) *conn {
	return &conn{socket: newSocket(addrs, first, timeout, 16<<10)}
}

type response struct {
	status int
	// zones is the value of the Tercet-Zones response header, or -1 if the header is absent.
	zones int
	// body is valid until the next request.
	body []byte
}

// do sends a request, given as head and optional body, and reads the response. After an I/O error the outcome is unknown: the connection is
// closed, and the next request uses the next address.
func (c *conn) do(ctx context.Context, head, body []byte) (response, error) {
	if time.Since(c.used) > idleMax {
		_ = c.disconnect() // ignore the close error: no request is in flight
	}
	c.used = time.Now()
	if err := c.beginRequest(ctx); err != nil {
		return response{}, err
	}
	a, again, err := c.exchange(head, body)
	if err != nil {
		c.nextAddr()
		return a, errs.Of(errs.OutcomeUnknown).With(err)
	}
	if !again {
		_ = c.disconnect() // ignore the close error: the whole response has been read
	}
	return a, nil
}

// exchange writes a request and reads its response. again reports whether the connection can be reused.
func (c *conn) exchange(head, body []byte) (a response, again bool, err error) {
	switch {
	case len(body) == 0:
		_, err = c.c.Write(head)
	case c.secure != nil:
		c.joined = append(append(c.joined[:0], head...), body...)
		_, err = c.c.Write(c.joined)
	default:
		c.pieces = [2][]byte{head, body}
		c.out = c.pieces[:] // reassign each time, because net.Buffers.WriteTo empties the slice
		_, err = c.out.WriteTo(c.c)
	}
	if err != nil {
		return a, false, err
	}
	return c.read()
}

func (c *conn) read() (a response, again bool, err error) {
	line, err := c.line()
	if err != nil {
		return a, false, err
	}
	// Parse the status line, such as "HTTP/1.1 200 OK".
	if len(line) < 12 || !bytes.HasPrefix(line, []byte("HTTP/1.1 ")) {
		return a, false, fmt.Errorf("status line %.60q", line)
	}
	if a.status, err = strconv.Atoi(string(line[9:12])); err != nil {
		return a, false, fmt.Errorf("status line %.60q", line)
	}
	a.zones = -1
	length, chunked, again := int64(-1), false, true
	for {
		if line, err = c.line(); err != nil {
			return a, false, err
		}
		if len(line) == 0 {
			break
		}
		name, value, ok := bytes.Cut(line, []byte(": "))
		if !ok {
			return a, false, fmt.Errorf("header line %.60q", line)
		}
		switch {
		case equalFold(name, "content-length"):
			if length, err = strconv.ParseInt(string(value), 10, 64); err != nil || length < 0 {
				return a, false, fmt.Errorf("header line %.60q", line)
			}
		case equalFold(name, "transfer-encoding"):
			chunked = equalFold(value, "chunked")
		case equalFold(name, "connection"):
			again = !equalFold(value, "close")
		case equalFold(name, "tercet-zones"):
			if a.zones, err = strconv.Atoi(string(value)); err != nil {
				return a, false, fmt.Errorf("header line %.60q", line)
			}
		}
	}
	c.body = c.body[:0]
	switch {
	case a.status == http.StatusNoContent:
	case chunked:
		err = c.chunks()
	case length >= 0:
		err = c.append(length)
	default:
		err = errors.New("response has no Content-Length")
	}
	a.body = c.body
	return a, again, err
}

func equalFold(b []byte, s string) bool { return bytes.EqualFold(b, []byte(s)) }

// line reads one line without its line ending. The result is valid until the next read.
func (c *conn) line() ([]byte, error) {
	line, err := c.r.ReadSlice('\n')
	if err != nil {
		return nil, err
	}
	return bytes.TrimSuffix(line[:len(line)-1], []byte("\r")), nil
}

// responseBytesMax limits the size of a response.
const responseBytesMax = 64 << 20

func (c *conn) append(n int64) error {
	have := len(c.body)
	if n > responseBytesMax-int64(have) {
		return fmt.Errorf("response is larger than %d bytes", int64(responseBytesMax))
	}
	c.body = slices.Grow(c.body, int(n))[:have+int(n)]
	_, err := io.ReadFull(c.r, c.body[have:])
	return err
}

func (c *conn) chunks() error {
	for {
		line, err := c.line()
		if err != nil {
			return err
		}
		size, err := strconv.ParseInt(string(line), 16, 64)
		if err != nil || size < 0 {
			return fmt.Errorf("chunk size %.20q", line)
		}
		if err := c.append(size); err != nil {
			return err
		}
		if line, err = c.line(); err != nil {
			return err
		}
		if len(line) != 0 {
			return fmt.Errorf("a chunk of %d bytes is followed by %.20q", size, line)
		}
		if size == 0 {
			return nil
		}
	}
}

func (a response) failure() error {
	code, _ := errs.ByName(stringMember(a.body, "code")) // Internal for an unknown name
	return errs.New(code, "status %d: %.200s", a.status, a.body)
}

// stringMember returns the string value of the named field in a flat JSON object, or "" if there is none. It does not handle escapes.
func stringMember(object []byte, name string) string {
	_, rest, ok := bytes.Cut(object, []byte(`"`+name+`":"`))
	if !ok {
		return ""
	}
	value, _, ok := bytes.Cut(rest, []byte(`"`))
	if !ok {
		return ""
	}
	return string(value)
}
