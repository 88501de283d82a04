package request

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"unicode/utf8"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

// SetHeaders sets a response's content type and request ID, and forbids caching and content sniffing.
func (x *Context) SetHeaders(contentType []string) {
	h := x.W.Header()
	h["Content-Type"], h["Cache-Control"], h["X-Content-Type-Options"] = contentType, NoStore, NoSniff
	h[wire.HeaderRequestID] = []string{x.RequestID()}
}

// WriteOK responds with 200 and a JSON document.
func (x *Context) WriteOK(document any) { x.WriteJSON(http.StatusOK, document) }

// WriteNoContent responds with 204.
func (x *Context) WriteNoContent() {
	x.W.Header()[wire.HeaderRequestID] = []string{x.RequestID()}
	x.W.WriteHeader(http.StatusNoContent)
}

// WriteJSON responds with a status and a JSON document.
func (x *Context) WriteJSON(status int, document any) {
	body, err := json.Marshal(document)
	if err != nil {
		x.Fail(errs.Of(errs.Internal).With(err))
		return
	}
	x.SetHeaders(JSONType)
	x.W.WriteHeader(status)
	if x.R.Method != http.MethodHead {
		x.W.Write(append(body, '\n'))
	}
}

// JSONBodyMax limits a JSON request body.
const JSONBodyMax = 64 << 10

// ReadJSON reads the request body and decodes it with DecodeUTF8.
func (x *Context) ReadJSON(document any) *errs.Error {
	body, e := x.ReadBody(nil, JSONBodyMax)
	if e != nil {
		return e
	}
	return DecodeUTF8(body, document)
}

// DecodeUTF8 decodes one JSON object into document, as Decode does, but rejects a body that is not valid UTF-8.
func DecodeUTF8(body []byte, document any) *errs.Error {
	if !utf8.Valid(body) {
		return errs.New(errs.InvalidBody, "the body is not UTF-8")
	}
	return Decode(body, document)
}

// Decode decodes one JSON object into document, and leaves absent fields unchanged. It rejects unknown fields, so that a misspelt name
// is not silently ignored.
func Decode(body []byte, document any) *errs.Error {
	dec := jsontext.NewDecoder(bytes.NewReader(body), settings.StrictJSON)
	if err := jsonv2.UnmarshalDecode(dec, document); err != nil {
		return errs.New(errs.InvalidBody, "the body is not the expected JSON object%s", describeJSONError(err))
	}
	if _, err := dec.ReadToken(); err != io.EOF {
		return errs.New(errs.InvalidBody, "unexpected data after the JSON object")
	}
	return nil
}

var kindNames = map[jsontext.Kind]string{'"': "string", '0': "number", 't': "bool", 'f': "bool", '[': "array", '{': "object"}

// describeJSONError returns a message suffix that names the field that could not be decoded, or "".
func describeJSONError(err error) string {
	if wrong, ok := errors.AsType[*settings.ValueError](err); ok {
		return ": " + wrong.Error()
	}
	const shown = 100 // the client chooses the field's name and value
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok && wrong.Field != "" && len(wrong.Value) < shown {
		return ": " + wrong.Field + " cannot be a JSON " + wrong.Value // from a field that decodes itself
	}
	wrong, ok := errors.AsType[*jsonv2.SemanticError](err)
	if !ok || wrong.JSONPointer == "" || len(wrong.JSONPointer)+len(wrong.JSONValue) >= shown {
		return ""
	}
	if errors.Is(wrong, jsonv2.ErrUnknownName) {
		return fmt.Sprintf(": unknown field %q", wrong.JSONPointer.LastToken())
	}
	field, value := strings.Join(slices.Collect(wrong.JSONPointer.Tokens()), "."), kindNames[wrong.JSONKind]
	if wrong.JSONKind == '0' && len(wrong.JSONValue) > 0 {
		value += " " + string(wrong.JSONValue)
	}
	if value == "" {
		return ": " + field + " has the wrong type"
	}
	return ": " + field + " cannot be a JSON " + value
}
