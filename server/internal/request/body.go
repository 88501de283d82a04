package request

import (
	"errors"
	"io"
	"net/http"
	"os"
	"time"

	"tercet.dev/tercet/internal/errs"
)

// FirstRead is the buffer size for a body before any of it has arrived. It fits a body that shares a packet with the headers. The
// buffer grows only as more data arrives.
const FirstRead = 4 << 10

const rateEnforcedAfter = 250 * time.Millisecond

// ReadBody reads a request body that the server will parse, and decompresses it according to its Content-Encoding.
func (x *Context) ReadBody(dst []byte, max int) ([]byte, *errs.Error) {
	if e := x.DecodeBody(); e != nil {
		return dst, e
	}
	return x.ReadRaw(dst, max)
}

// ReadRaw appends the request body to dst, and rejects a body of more than max bytes. The buffer grows with the bytes received,
// regardless of Content-Length, and is charged to the memory budget.
//
// Until rateEnforcedAfter has passed, only the connection's BodyTimeout applies, so a fast body costs no timer. After that, the client
// must keep the minimum transfer rate. net/http clears the deadline at the end of the body.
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
	// Count the first read's buffer against the memory budget even if that is exhausted, so that slow clients with large bodies cannot
	// block small messages or lease extensions.
	x.ChargeBytes(int64(room))
	if cap(dst)-len(dst) < room {
		dst = append(make([]byte, 0, len(dst)+room), dst...)
	}
	limit := start + room // dst may be filled up to here before more memory is reserved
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
			continue // the whole body has arrived, so skip setting a read deadline
		}
		paced = paced || time.Since(x.Start) > rateEnforcedAfter
		if paced {
			x.SetReadDeadline(x.Start, int64(len(dst)-start))
		}
	}
	return dst, nil
}

// transferTime is how long a client at the minimum transfer rate may take for n bytes.
func (env *Env) transferTime(n int64) time.Duration {
	return env.TransferGrace + time.Duration(n)*time.Second/time.Duration(env.TransferRate)
}

// SetReadDeadline sets the read deadline that enforces the minimum transfer rate, for a client that has sent n bytes since start. It also
// moves the write deadline: net/http counts that from the request's headers, and with HTTP/2 cancels the request when it passes. Errors are
// ignored: they occur only in tests without a connection.
func (x *Context) SetReadDeadline(start time.Time, n int64) {
	c, t := http.NewResponseController(x.W), start.Add(x.transferTime(n))
	_ = c.SetReadDeadline(t)
	_ = c.SetWriteDeadline(t.Add(2*x.RequestTimeout + x.TransferGrace)) // allow time to store the last part, commit and respond
}

// SetWriteDeadline allows the client the time to read n bytes at the minimum transfer rate.
func (x *Context) SetWriteDeadline(n int64) {
	_ = http.NewResponseController(x.W).SetWriteDeadline(time.Now().Add(x.transferTime(n)))
}

// BodyError converts an error from reading the body into the error for the client. The request has had no effect.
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
