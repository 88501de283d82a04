package admin

import (
	"bytes"
	"encoding/base64"
	"net/url"
	"strings"
	"time"
	"unicode/utf8"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/request"
)

// PageMax bounds the items of one page.
const PageMax = 1000

// readPage reads ?after= and ?limit=.
func readPage(x *request.Context) (q url.Values, limit int, e *errs.Error) {
	q, err := url.ParseQuery(x.R.URL.RawQuery)
	if err != nil {
		return nil, 0, errs.New(errs.BadRequest, "the query is not well formed")
	}
	limit = 100
	if text := q.Get("limit"); text != "" {
		v, ok := request.ParseDecimal(text)
		if !ok || v < 1 || v > PageMax {
			return nil, 0, errs.New(errs.BadRequest, "limit must be from 1 to %d", PageMax)
		}
		limit = int(v)
	}
	if text, ok := strings.CutPrefix(q.Get("after"), base64Marker); ok {
		name, err := base64.RawURLEncoding.DecodeString(text)
		if err != nil {
			return nil, 0, errs.New(errs.BadRequest, "after must be the next value of a previous page")
		}
		q.Set("after", string(name))
	}
	return q, limit, nil
}

// base64Marker begins the next of a page whose last name JSON cannot hold, since a Valkey key is any bytes. Names that begin with
// it themselves are coded as well.
const base64Marker = string(utf8.RuneError)

// nextAfter is the next of a page that ends with a name.
func nextAfter(name string) string {
	if utf8.ValidString(name) && !strings.HasPrefix(name, base64Marker) {
		return name
	}
	return base64Marker + base64.RawURLEncoding.EncodeToString([]byte(name))
}

// parseTime reads a time in RFC 3339, or none.
func parseTime(name, text string) (ms int64, e *errs.Error) {
	if text == "" {
		return 0, nil
	}
	t, err := time.Parse(time.RFC3339Nano, text)
	if err != nil || t.UnixMilli() <= 0 {
		return 0, errs.New(errs.BadRequest, "%s must be a time such as 2026-11-22T06:00:00Z", name)
	}
	return t.UnixMilli(), nil
}

// readObject reads a body that is a JSON object; an absent one reads as an empty one.
func readObject(x *request.Context) ([]byte, *errs.Error) {
	body, e := x.ReadBody(nil, request.JSONBodyMax)
	if e != nil {
		return nil, e
	}
	if len(bytes.TrimSpace(body)) == 0 {
		return []byte("{}"), nil
	}
	return body, nil
}

// rejectBody refuses a body where none is read: it may have been meant for something.
func rejectBody(x *request.Context) *errs.Error {
	body, e := readObject(x)
	if e != nil {
		return e
	}
	return request.Decode(body, &struct{}{})
}
