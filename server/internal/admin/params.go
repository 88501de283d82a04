package admin

import (
	"bytes"
	"encoding/base64"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/internal/request"
)

// PageMax is the largest page size of a listing.
const PageMax = 1000

// readPage parses the query string. It returns ?limit=, and decodes ?after= in q.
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

// base64Marker prefixes a base64-encoded page cursor. A Valkey key can be any bytes, which a JSON string cannot hold. A name that
// starts with the marker is encoded too.
const base64Marker = string(utf8.RuneError)

func nextAfter(name string) string {
	if utf8.ValidString(name) && !strings.HasPrefix(name, base64Marker) {
		return name
	}
	return base64Marker + base64.RawURLEncoding.EncodeToString([]byte(name))
}

// parseTime parses an RFC 3339 time as Unix milliseconds. It returns 0 for "".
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

// parseMessageIDs parses the messageIds of a body. It returns each original message once.
func parseMessageIDs(x *request.Context, texts []string) (ids []proto.MessageID, e *errs.Error) {
	if len(texts) > limits.ParkedPerCommandMax {
		return nil, errs.New(errs.InvalidBody, "messageIds has more than %d entries", limits.ParkedPerCommandMax)
	}
	sealer, e := x.Sealer()
	if e != nil {
		return nil, e
	}
	for _, text := range texts {
		id, err := sealer.ParseMessageID(text)
		if err != nil {
			return nil, errs.New(errs.InvalidBody, "messageIds contains an invalid message ID")
		}
		if !slices.Contains(ids, id.Original()) {
			ids = append(ids, id.Original())
		}
	}
	return ids, nil
}

// readObject reads a JSON body without decoding it. It returns {} for an empty body.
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

// rejectBody fails unless the body is empty or {}, so that options sent by mistake are not silently ignored.
func rejectBody(x *request.Context) *errs.Error {
	body, e := readObject(x)
	if e != nil {
		return e
	}
	return request.Decode(body, &struct{}{})
}

// readChange returns the JSON object of a settings change. It is the argument fixed for a route that implies the change, such as pause, and
// otherwise the request body.
func readChange(x *request.Context, fixed []byte) ([]byte, *errs.Error) {
	if fixed != nil {
		return fixed, rejectBody(x)
	}
	return readObject(x)
}
