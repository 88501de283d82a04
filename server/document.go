package server

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"
	"unicode/utf8"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/settings"
	"tercet.dev/tercet/server/wire"
)

// answerJSON answers 200 with a document.
func (x *exchange) answerJSON(document any) { x.answerStatus(http.StatusOK, document) }

// noContent answers 204.
func (x *exchange) noContent() {
	x.w.Header()[wire.HeaderRequestID] = []string{x.requestID()}
	x.w.WriteHeader(http.StatusNoContent)
}

func (x *exchange) answerStatus(status int, document any) {
	body, err := json.Marshal(document)
	if err != nil {
		x.fail(errs.Of(errs.Internal).With(err))
		return
	}
	h := x.w.Header()
	h["Content-Type"] = jsonType
	h["Cache-Control"] = noStore
	h["X-Content-Type-Options"] = noSniff
	h[wire.HeaderRequestID] = []string{x.requestID()}
	x.w.WriteHeader(status)
	if x.r.Method != http.MethodHead {
		x.w.Write(append(body, '\n'))
	}
}

// adminBodyMax bounds the body of an administrative request.
const adminBodyMax = 64 << 10

// readJSON reads the request's body into a document. Members that the document does not have are refused: a
// misspelt one would otherwise be ignored.
func (x *exchange) readJSON(document any) *errs.Error {
	buf := getBuffer(0)
	defer putBuffer(buf)
	var e *errs.Error
	if buf.b, e = x.readBody(buf.b, adminBodyMax); e != nil {
		return e
	}
	if in, ok := document.(*wire.Leases); ok {
		if handles, plain := plainHandles(string(buf.b)); plain {
			in.ReceiptHandles = handles
			return nil
		}
	}
	if !utf8.Valid(buf.b) {
		return errs.New(errs.InvalidBody, "the body is not UTF-8")
	}
	return decodeOver(buf.b, document)
}

// pageMax bounds the items of one page.
const pageMax = 1000

// page reads ?after= and ?limit=.
func (x *exchange) page() (q url.Values, limit int, e *errs.Error) {
	q, err := url.ParseQuery(x.r.URL.RawQuery)
	if err != nil {
		return nil, 0, errs.New(errs.BadRequest, "the query is not well formed")
	}
	limit = 100
	if text := q.Get("limit"); text != "" {
		v, ok := decimal(text)
		if !ok || v < 1 || v > pageMax {
			return nil, 0, errs.New(errs.BadRequest, "limit must be from 1 to %d", pageMax)
		}
		limit = int(v)
	}
	if text, ok := strings.CutPrefix(q.Get("after"), bytesMark); ok {
		name, err := base64.RawURLEncoding.DecodeString(text)
		if err != nil {
			return nil, 0, errs.New(errs.BadRequest, "after must be the next value of a previous page")
		}
		q.Set("after", string(name))
	}
	return q, limit, nil
}

// bytesMark begins the next of a page whose last name JSON cannot hold, since a Valkey key is any bytes. Names that begin with
// it themselves are coded as well.
const bytesMark = string(utf8.RuneError)

// nextAfter is the next of a page that ends with a name.
func nextAfter(name string) string {
	if utf8.ValidString(name) && !strings.HasPrefix(name, bytesMark) {
		return name
	}
	return bytesMark + base64.RawURLEncoding.EncodeToString([]byte(name))
}

// timeText writes a time, or nothing for none.
func timeText(ms int64) string {
	if ms <= 0 {
		return ""
	}
	return string(wire.AppendTime(nil, ms))
}

// decodeOver reads a JSON object over a document that has values already: members that are absent stay as they are, and
// unknown ones are refused.
func decodeOver(body []byte, document any) *errs.Error {
	dec := json.NewDecoder(bytes.NewReader(body))
	dec.DisallowUnknownFields()
	if err := dec.Decode(document); err != nil {
		return errs.New(errs.InvalidBody, "the body is not the expected JSON object%s", whatIsWrong(err))
	}
	if _, err := dec.Token(); err != io.EOF {
		return errs.New(errs.InvalidBody, "unexpected data after the JSON object")
	}
	return nil
}

// whatIsWrong names the member that a JSON object could not be read for, if it was one.
func whatIsWrong(err error) string {
	const shown = 100 // a member's name is the client's, and may be long
	if name, ok := strings.CutPrefix(err.Error(), "json: unknown field "); ok && len(name) < shown {
		return ": it has no member " + name
	}
	if wrong, ok := errors.AsType[*settings.ValueError](err); ok {
		return ": " + wrong.Error()
	}
	if wrong := (*json.UnmarshalTypeError)(nil); errors.As(err, &wrong) && wrong.Field != "" && len(wrong.Value) < shown {
		return ": a " + wrong.Value + " is not what " + wrong.Field + " takes"
	}
	return ""
}

// timeOf reads a time in RFC 3339, or none.
func timeOf(name, text string) (ms int64, e *errs.Error) {
	if text == "" {
		return 0, nil
	}
	t, err := time.Parse(time.RFC3339Nano, text)
	if err != nil || t.UnixMilli() <= 0 {
		return 0, errs.New(errs.BadRequest, "%s must be a time such as 2026-11-22T06:00:00Z", name)
	}
	return t.UnixMilli(), nil
}

// body reads a body that is a JSON object; an absent one reads as an empty one.
func (x *exchange) body() ([]byte, *errs.Error) {
	body, e := x.readBody(nil, adminBodyMax)
	if e != nil {
		return nil, e
	}
	if len(bytes.TrimSpace(body)) == 0 {
		return []byte("{}"), nil
	}
	return body, nil
}

// noBody refuses a body where none is read: it may have been meant for something.
func (x *exchange) noBody() *errs.Error {
	body, e := x.body()
	if e != nil {
		return e
	}
	return decodeOver(body, &struct{}{})
}
