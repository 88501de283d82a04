package request

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"slices"
	"strconv"
	"time"
	"unicode/utf8"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

// retryAfterDefault is the Retry-After of an error that has none of its own. An election or an overload lasts about this long, and the
// header has no finer unit.
const retryAfterDefault = time.Second

// Status returns the HTTP status of an error.
//
// A publish never gets 502 or 503, which the Vercel SDK misinterprets. It gets 429 instead if it had no effect. An unknown outcome is 500,
// or 504 if the server's own deadline passed.
func Status(e *errs.Error, publish bool) int {
	info := e.Code.Info()
	if info.Outcome == errs.Unknown {
		if errors.Is(e.Cause, context.DeadlineExceeded) {
			return http.StatusGatewayTimeout
		}
		return info.Status
	}
	if publish && info.Status == http.StatusServiceUnavailable {
		return http.StatusTooManyRequests
	}
	return info.Status
}

// Fail writes an error response. It may be called once, before anything else is written.
func (x *Context) Fail(e *errs.Error) {
	if e.Outcome() == errs.None {
		x.refund()
	}
	st := Status(e, x.Op.Publishes())
	x.Outcome = outcomeOf(e, st)
	if x.LongPoll && errors.Is(x.R.Context().Err(), context.Canceled) {
		x.Outcome = OutcomeGone // every worker that stops abandons one
	}
	if x.Outcome == OutcomeUnknown && x.R.Context().Err() == nil {
		x.Log.Warn("request ended with an unknown outcome", "op", x.Op.String(), "code", e.Code.String(),
			"request_id", x.RequestID(), "error", e.Error())
	}
	h := x.W.Header()
	role := h[wire.HeaderRole]
	clear(h) // drop headers that were set for a successful response
	if role != nil {
		h[wire.HeaderRole] = role
	}
	x.SetHeaders(JSONType)
	if s := e.Code.Info().Status; e.RetryAfter > 0 || st == http.StatusTooManyRequests || s == http.StatusServiceUnavailable {
		h["Retry-After"] = []string{strconv.FormatInt(retrySeconds(e.RetryAfter), 10)}
	}
	if e.Code == errs.MethodNotAllowed {
		h["Allow"] = []string{x.Allow}
	}
	if n, ok := e.Fields["coalescedCount"].(int64); ok {
		h[wire.HeaderErrorCode], h[wire.HeaderCoalesced] = []string{e.Code.String()}, []string{strconv.FormatInt(n, 10)}
	}
	if e.Code == errs.Unauthorized {
		h["Www-Authenticate"] = []string{"Bearer"}
	}
	if x.CloseConn || st == http.StatusRequestTimeout || st == http.StatusRequestEntityTooLarge {
		h["Connection"] = ConnectionClose
	}
	buf := GetBuffer(512)
	defer PutBuffer(buf)
	buf.B = appendError(buf.B, e, x.RequestID())
	h["Content-Length"] = []string{strconv.Itoa(len(buf.B))}
	x.W.WriteHeader(st)
	if x.R.Method != http.MethodHead {
		x.W.Write(buf.B)
	}
}

// retrySeconds converts a delay to whole seconds for Retry-After. It rounds up, because an early retry would be rejected again.
func retrySeconds(d time.Duration) int64 {
	return int64(math.Ceil(cmp.Or(max(d, 0), retryAfterDefault).Seconds()))
}

func appendError(b []byte, e *errs.Error, requestID string) []byte {
	info := e.Code.Info()
	b = append(b, `{"error":`...)
	b = AppendJSON(b, e.Text())
	b = append(b, `,"code":"`...)
	b = append(b, info.Name...)
	b = append(b, `","outcome":"`...)
	b = append(b, info.Outcome...)
	b = append(b, `","hint":`...)
	b = AppendJSON(b, cmp.Or(e.Hint, info.Hint))
	b = append(b, `,"requestId":`...)
	b = AppendJSON(b, requestID)
	if len(e.Fields) > 0 {
		for _, name := range slices.Sorted(maps.Keys(e.Fields)) {
			value, err := json.Marshal(e.Fields[name])
			if err != nil {
				continue
			}
			b = append(b, ',')
			b = AppendJSON(b, name)
			b = append(b, ':')
			b = append(b, value...)
		}
	}
	return append(b, '}', '\n')
}

// AppendJSON appends s as a JSON string. Invalid UTF-8 becomes U+FFFD. It does not escape <, > and &, because the responses are never
// parsed as HTML.
func AppendJSON(b []byte, s string) []byte {
	const hex = "0123456789abcdef"
	b = append(b, '"')
	for i := 0; i < len(s); {
		c := s[i]
		if c >= utf8.RuneSelf {
			r, n := utf8.DecodeRuneInString(s[i:])
			if r == utf8.RuneError && n == 1 {
				b = append(b, "\ufffd"...)
			} else {
				b = append(b, s[i:i+n]...)
			}
			i += n
			continue
		}
		switch {
		case c == '"' || c == '\\':
			b = append(b, '\\', c)
		case c == '\n':
			b = append(b, '\\', 'n')
		case c == '\r':
			b = append(b, '\\', 'r')
		case c == '\t':
			b = append(b, '\\', 't')
		case c < 0x20 || c == 0x7f:
			b = append(b, '\\', 'u', '0', '0', hex[c>>4], hex[c&15])
		default:
			b = append(b, c)
		}
		i++
	}
	return append(b, '"')
}

// RawError is a complete HTTP/1.1 error response, for a connection that is closed before a request is read.
func RawError(code errs.Code, message, hint string) []byte {
	body := appendError(nil, &errs.Error{Code: code, Message: message, Hint: hint}, "")
	st, retry := code.Info().Status, ""
	if st == http.StatusTooManyRequests {
		retry = "Retry-After: 1\r\n"
	}
	return fmt.Appendf(nil, "HTTP/1.1 %d %s\r\nContent-Type: %s\r\n%sConnection: close\r\nContent-Length: %d\r\n\r\n%s",
		st, http.StatusText(st), wire.MediaJSON, retry, len(body), body)
}
