package request

import (
	"errors"
	"io"
	"net/http"
	"os"
	"time"

	"tercet.dev/tercet/internal/errs"
)

// FirstRead is how much memory a body gets before any of it has arrived. What comes with the head in one packet
// fits; a client that announces more has to send it to make us hold it.
const FirstRead = 4 << 10

const rateEnforcedAfter = 250 * time.Millisecond

// ReadBody is readRaw for a body that the server parses, and that may therefore be compressed.
func (x *Context) ReadBody(dst []byte, max int) ([]byte, *errs.Error) {
	if e := x.DecodeBody(); e != nil {
		return dst, e
	}
	return x.ReadRaw(dst, max)
}

// ReadRaw appends the request's body to dst, whose capacity it may use, and refuses one above max bytes. The
// memory it takes follows what has arrived, not what was announced, and is taken from the budget of bytes.
//
// Time: until rateEnforcedAfter has passed, the connection's deadline of Limits.BodyTimeout is all there is, and a body
// that arrives at once costs no timer; from then on the client is held to the minimum rate. net/http lifts the deadline
// at the end of the body.
func (x *Context) ReadRaw(dst []byte, max int) ([]byte, *errs.Error) {
	length := x.R.ContentLength
	if length > int64(max) {
		x.CloseConn = true
		return dst, errs.New(errs.MessageTooLarge, "the body has %d bytes; the limit is %d", length, max)
	}
	if length == 0 {
		return dst, nil
	}
	start := len(dst)
	room := FirstRead
	if length > 0 {
		room = min(room, int(length))
	}
	// What fits the first piece is taken whatever others hold: slow clients with large bodies and answers are not to keep small
	// messages out, nor the extensions of leases.
	x.ChargeBytes(int64(room))
	if cap(dst)-len(dst) < room {
		dst = append(make([]byte, 0, len(dst)+room), dst...)
	}
	limit := start + room // how far dst may be filled without asking for more
	paced := false
	for {
		if len(dst) == limit {
			got := len(dst) - start
			if got == int(length) {
				break
			}
			if length < 0 && got > max {
				x.CloseConn = true
				return dst, errs.New(errs.MessageTooLarge, "the body has more than %d bytes", max)
			}
			more := 3 * got
			if length > 0 {
				more = min(more, int(length)-got)
			} else {
				more = min(more, max+1-got)
			}
			if e := x.ReserveBytes(int64(more)); e != nil {
				x.CloseConn = true
				return dst, e
			}
			if cap(dst) < limit+more {
				dst = append(make([]byte, 0, limit+more), dst...)
			}
			limit += more
		}
		n, err := x.R.Body.Read(dst[len(dst):limit])
		dst = dst[:len(dst)+n]
		if err == io.EOF {
			if got := len(dst) - start; length >= 0 && got != int(length) {
				err = io.ErrUnexpectedEOF
			} else if got > max {
				x.CloseConn = true
				return dst, errs.New(errs.MessageTooLarge, "the body has more than %d bytes", max)
			} else {
				break
			}
		}
		if err != nil {
			x.CloseConn = true
			return dst, BodyError(err)
		}
		if int64(len(dst)-start) == length {
			continue // the last read, for the end, does not wait
		}
		if paced = paced || time.Since(x.Start) > rateEnforcedAfter; paced {
			got := time.Duration(len(dst)-start) * time.Second / time.Duration(x.TransferRate)
			x.SetReadDeadline(x.Start.Add(x.TransferGrace + got))
		}
	}
	return dst, nil
}

// SetReadDeadline sets the connection's, and has the answer's time begin then: net/http counts it from the head of the request, and
// over HTTP/2 cuts the request off by it. It fails only where there is no connection, in tests of the handler.
func (x *Context) SetReadDeadline(t time.Time) {
	c, l := http.NewResponseController(x.W), x.Env
	_ = c.SetReadDeadline(t)
	_ = c.SetWriteDeadline(t.Add(2*l.RequestTimeout + l.TransferGrace)) // the last part, the commit, and the answer
}

// SetWriteDeadline gives the client the time it needs at the minimum rate to take n bytes.
func (x *Context) SetWriteDeadline(n int64) {
	l := x.Env
	need := time.Duration(n) * time.Second / time.Duration(l.TransferRate)
	_ = http.NewResponseController(x.W).SetWriteDeadline(time.Now().Add(l.TransferGrace + need))
}

// BodyError tells what kept a body from arriving whole. Nothing of it was used.
func BodyError(err error) *errs.Error {
	if e, ok := errors.AsType[*errs.Error](err); ok {
		return e
	}
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return errs.New(errs.RequestTimeout, "the body did not arrive in time").With(err)
	case errors.Is(err, io.ErrUnexpectedEOF):
		return errs.New(errs.BadRequest, "the body is shorter than its Content-Length").With(err)
	}
	return errs.New(errs.BadRequest, "the body could not be read").With(err)
}
