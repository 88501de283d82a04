package proto

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Field names that Valkey clients see for a message published over HTTP. The message's headers follow as further fields.
const (
	fieldBody        = "body"
	fieldContentType = "content-type"
	// FieldBodyBytes is the first field of a large message whose parts have not been loaded. It holds the size, and the body field is
	// empty.
	FieldBodyBytes = "body-bytes"
)

// Content types of a stream entry that is delivered over HTTP.
const (
	FieldsContentType = "application/json"
	PairsContentType  = "application/vnd.tercet.fields+json"
)

// fields returns the record as Valkey clients see it: alternating names and values, which alias the record.
func (rec *Record) fields() [][]byte {
	switch {
	case rec.Flags&(RecordFields|RecordLarge) == RecordFields:
		return decodeFields(rec.Body)
	case rec.Flags&RecordFields != 0:
		return nil
	}
	out := make([][]byte, 0, 4+2*rec.Headers)
	body := rec.Body
	if rec.Flags&RecordLarge != 0 {
		// The message's parts are not loaded yet, so the fields start with its size. StreamEntry.SetBody removes that field.
		l, _ := ParseLarge(rec.Body)
		out = append(out, []byte(FieldBodyBytes), strconv.AppendUint(nil, uint64(l.Bytes), 10))
		body = nil
	}
	out = append(out, []byte(fieldBody), body, []byte(fieldContentType), rec.contentType)
	in := NewReader(rec.headerBytes)
	for range rec.Headers {
		if name, value := in.Bytes(), in.Bytes(); string(name) != limits.OriginHeader && !(Header{Name: string(name)}).debounces() {
			out = append(out, name, value)
		}
	}
	return out
}

// Metadata fields that the gateway stores after a message's headers. They are not delivered as headers.
const (
	fieldReserved  = "tercet-"
	fieldExpires   = "tercet-expires"
	fieldPublished = "tercet-published"
)

// setFromFields converts a stream entry into an HTTP delivery. Fields in the layout of Record.fields, which the gateway also uses, become a
// body, content type and headers. Any other entry becomes a JSON body; see FieldsBody.
func (d *Delivery) setFromFields(fields [][]byte) {
	if len(fields) < 4 || string(fields[0]) != fieldBody || string(fields[2]) != fieldContentType {
		d.ContentType, d.Body = FieldsBody(fields)
		return
	}
	d.Body, d.ContentType = fields[1], contentType(fields[3])
	for i := 4; i+1 < len(fields); i += 2 {
		name, value := string(fields[i]), string(fields[i+1])
		switch {
		case !strings.HasPrefix(name, fieldReserved):
			d.Headers = append(d.Headers, Header{Name: name, Value: value})
		case name == fieldExpires: // the message was copied from a gateway, so its stream ID holds the original publish time
			d.publishedBefore(d.Stream.Ms)
		case name == fieldPublished:
			if ms, err := strconv.ParseUint(value, 10, 63); err == nil {
				d.publishedBefore(ms)
			}
		}
	}
}

// publishedBefore moves the publish time of a message copied from a gateway back to ms, if that is earlier.
func (d *Delivery) publishedBefore(ms uint64) {
	if ms > 0 && ms < uint64(max(d.PublishedAt, 0)) {
		d.PublishedAt = int64(ms)
	}
}

// FieldsBody returns the JSON body that HTTP consumers receive for an ordinary stream entry.
func FieldsBody(fields [][]byte) (contentType string, body []byte) {
	size := FieldsLen(fields) + 6*len(fields)
	out := fieldsWriter{b: make([]byte, 0, size+size/3)} // with room for base64, or some escapes
	contentType = out.fields(fields)
	return contentType, out.b
}

// fieldsPiece is the approximate size of each write by WriteFields.
const fieldsPiece = 32 << 10

// WriteFields streams alternating names and values to w as JSON, the form HTTP consumers receive.
// It writes an object if the names are unique, everything is UTF-8 and the object is within the
// maximum message size. Otherwise it writes an array of base64 [name, value] pairs.
func WriteFields(w io.Writer, fields [][]byte) (contentType string, err error) {
	out := fieldsWriter{w: w, b: make([]byte, 0, 1<<10)}
	contentType = out.fields(fields)
	return contentType, out.end()
}

func (o *fieldsWriter) fields(fields [][]byte) (contentType string) {
	if plainFields(fields) {
		o.text("{")
		for i := 0; i+1 < len(fields); i += 2 {
			if i > 0 {
				o.text(",")
			}
			o.quoted(fields[i])
			o.text(":")
			o.quoted(fields[i+1])
		}
		o.text("}")
		return FieldsContentType
	}
	o.text("[")
	for i := 0; i+1 < len(fields); i += 2 {
		if i > 0 {
			o.text(",")
		}
		o.text(`["`)
		o.base64(fields[i])
		o.text(`","`)
		o.base64(fields[i+1])
		o.text(`"]`)
	}
	o.text("]")
	return PairsContentType
}

// plainFields reports whether fields are written as an object.
func plainFields(fields [][]byte) bool {
	seen := make(map[string]bool, len(fields)/2)
	size := 2
	for i, f := range fields {
		if !utf8.Valid(f) || i%2 == 0 && seen[string(f)] {
			return false
		}
		if i%2 == 0 {
			seen[string(f)] = true
		}
		size += 4 + len(f)
	}
	if size <= limits.LargeMessageBytesMax/6 { // escaping expands a byte to at most six
		return true
	}
	for _, f := range fields {
		for len(f) > 0 {
			piece := textPiece(f)
			size += len(appendEscaped(nil, piece)) - len(piece)
			f = f[len(piece):]
		}
	}
	return size <= limits.LargeMessageBytesMax
}

type fieldsWriter struct {
	w   io.Writer // nil keeps all output in b
	b   []byte
	err error
}

func (o *fieldsWriter) text(s string) { o.b = append(o.b, s...) }

func (o *fieldsWriter) quoted(s []byte) {
	o.text(`"`)
	for len(s) > 0 {
		piece := textPiece(s)
		o.b = appendEscaped(o.b, piece)
		s = s[len(piece):]
		o.flush(fieldsPiece)
	}
	o.text(`"`)
}

func (o *fieldsWriter) base64(s []byte) {
	for len(s) > 0 {
		n := min(len(s), fieldsPiece/3*3) // only the last piece may need padding
		o.b = base64.StdEncoding.AppendEncode(o.b, s[:n])
		s = s[n:]
		o.flush(fieldsPiece)
	}
}

// flush writes the buffer if it holds at least least bytes.
func (o *fieldsWriter) flush(least int) {
	if o.w == nil || len(o.b) < least {
		return
	}
	if o.err == nil {
		_, o.err = o.w.Write(o.b)
	}
	o.b = o.b[:0]
}

func (o *fieldsWriter) end() error {
	o.flush(0)
	return o.err
}

// textPiece returns a prefix of s of at most fieldsPiece bytes that ends at a character boundary.
func textPiece(s []byte) []byte {
	if len(s) <= fieldsPiece {
		return s
	}
	n := fieldsPiece
	for !utf8.RuneStart(s[n]) {
		n--
	}
	return s[:n]
}

// JSON escapes each of escapedBytes as a backslash and the character at the same index of escapeLetters.
const escapedBytes, escapeLetters = "\"\\\b\f\n\r\t", `"\bfnrt`

// appendEscaped appends s with JSON string escapes, as encoding/json would.
func appendEscaped(b, s []byte) []byte {
	const hex = "0123456789abcdef"
	from := 0
	for i, c := range s {
		switch {
		case c == '"' || c == '\\' || c < ' ':
			b = append(b, s[from:i]...)
			if k := strings.IndexByte(escapedBytes, c); k >= 0 {
				b = append(b, '\\', escapeLetters[k])
			} else {
				b = append(b, '\\', 'u', '0', '0', hex[c>>4], hex[c&15])
			}
			from = i + 1
		case c == 0xe2 && i+2 < len(s) && s[i+1] == 0x80 && s[i+2]&^1 == 0xa8: // line and paragraph separator
			b = append(append(b, s[from:i]...), '\\', 'u', '2', '0', '2', hex[s[i+2]&15])
			from = i + 3
		}
	}
	return append(b, s[from:]...)
}

// ReadFields parses the output of WriteFields. It decodes in place: body is overwritten and the fields alias it.
func ReadFields(body []byte) (fields [][]byte, err error) {
	in := fieldsReader{b: body}
	switch {
	case in.take('{'):
		for !in.take('}') && !in.bad {
			in.comma(len(fields))
			fields = append(fields, in.quoted())
			in.must(':')
			fields = append(fields, in.quoted())
		}
	case in.take('['):
		for !in.take(']') && !in.bad {
			in.comma(len(fields))
			in.must('[')
			fields = append(fields, in.base64())
			in.must(',')
			fields = append(fields, in.base64())
			in.must(']')
		}
	default:
		in.bad = true
	}
	if in.bad || in.at != len(body) {
		return nil, fmt.Errorf("engine: the parts of an entry: %w", ErrMalformed)
	}
	return fields, nil
}

type fieldsReader struct {
	b   []byte
	at  int
	bad bool
}

func (r *fieldsReader) take(c byte) bool {
	if r.at == len(r.b) || r.b[r.at] != c {
		return false
	}
	r.at++
	return true
}

func (r *fieldsReader) must(c byte) { r.bad = r.bad || !r.take(c) }

func (r *fieldsReader) comma(before int) {
	if before > 0 {
		r.must(',')
	}
}

// quoted reads a JSON string and unescapes it in place.
func (r *fieldsReader) quoted() []byte {
	r.must('"')
	from := r.at
	to := from
	for !r.bad {
		n := bytes.IndexAny(r.b[r.at:], `"\`)
		if n < 0 {
			break
		}
		to += copy(r.b[to:], r.b[r.at:r.at+n])
		r.at += n
		if r.take('"') {
			return r.b[from:to:to]
		}
		if r.at+1 >= len(r.b) {
			break
		}
		c := r.b[r.at+1]
		r.at += 2
		switch k := strings.IndexByte(escapeLetters, c); {
		case k >= 0:
			r.b[to] = escapedBytes[k]
			to++
		case c == 'u' && r.at+4 <= len(r.b):
			code, err := strconv.ParseUint(string(r.b[r.at:r.at+4]), 16, 16)
			r.bad = err != nil
			r.at += 4
			to += utf8.EncodeRune(r.b[to:r.at], rune(code))
		default:
			r.bad = true
		}
	}
	r.bad = true
	return nil
}

func (r *fieldsReader) base64() []byte {
	r.must('"')
	from := r.at
	n := bytes.IndexByte(r.b[r.at:], '"')
	if r.bad || n < 0 {
		r.bad = true
		return nil
	}
	to := from
	var piece [3 << 10]byte // a scratch buffer, because the base64 decoder is not guaranteed to work in place
	for end := from + n; r.at < end; {
		src := r.b[r.at:min(end, r.at+len(piece)/3*4)]
		k, err := base64.StdEncoding.Decode(piece[:], src)
		if err != nil {
			r.bad = true
			return nil
		}
		to += copy(r.b[to:], piece[:k])
		r.at += len(src)
	}
	r.at++
	return r.b[from:to:to]
}

// CloneFields copies fields out of a buffer that will be used again.
func CloneFields(fields [][]byte) [][]byte {
	n := 0
	for _, f := range fields {
		n += len(f)
	}
	buf := make([]byte, 0, n)
	for i, f := range fields {
		at := len(buf)
		buf = append(buf, f...)
		fields[i] = buf[at:len(buf):len(buf)]
	}
	return fields
}

// EntryDeliveries selects the stream entries of list whose fields are not loaded. It returns a Delivery to load for each, and the selected
// entries. After loading, pass both to LoadedEntries.
func EntryDeliveries(list []*StreamEntry) ([]Delivery, []*StreamEntry) {
	ds, todo := make([]Delivery, 0, len(list)), make([]*StreamEntry, 0, len(list))
	for _, s := range list {
		if s.needsLoad() {
			d := Delivery{Receipt: Receipt{Topic: s.location.Topic, Offset: s.location.Offset}, source: DeliverySource{asFields: true}}
			if s.location.StagedIndex != 0 {
				d.ID = MessageID{Index: s.location.StagedIndex, Pos: s.location.StagedPos, Kind: KindDelayed}
			}
			ds = append(ds, d)
			todo = append(todo, s)
		}
	}
	return ds, todo
}

// LoadedEntries copies the loaded fields of ds into the entries in todo, and marks those that are gone as deleted. err is the load's error,
// which it returns unless it only reports a missing message.
func LoadedEntries(ds []Delivery, todo []*StreamEntry, err error) error {
	if err != nil && errs.CodeOf(err) != errs.MessageNotFound {
		return err
	}
	for i, s := range todo {
		s.location.loaded = true
		if ds[i].Gone {
			s.Deleted = true
			continue
		}
		s.Fields = ds[i].source.Fields
		if ds[i].Large != nil {
			s.location.Large, s.location.index = ds[i].Large, cmp.Or(ds[i].source.Index, ds[i].ID.Index) // a dead letter's copy has no source
		}
	}
	return nil
}

// InParts lists the large entries, whose parts the caller must load; see StreamEntry.Parts.
func (s *StreamResult) InParts() []*StreamEntry {
	var out []*StreamEntry
	for i := range s.Reads {
		out = appendInParts(out, s.Reads[i].Entries)
	}
	out = appendInParts(out, s.Entries)
	for i := range s.Exec {
		if n := s.Exec[i].Result.Stream; n != nil {
			out = append(out, n.InParts()...)
		}
		if a := s.Exec[i].Answer; a != nil {
			out = append(out, a.InParts()...)
		}
	}
	return out
}

// InParts lists the large entries, whose parts the caller must load; see StreamEntry.Parts.
func (a *Answer) InParts() []*StreamEntry {
	if a.Stream == nil {
		return nil
	}
	return slices.DeleteFunc(AnswerEntries(a.Stream), func(s *StreamEntry) bool { return s.location.Large == nil })
}

func appendInParts(out []*StreamEntry, list []StreamEntry) []*StreamEntry {
	for i := range list {
		if list[i].location.Large != nil {
			out = append(out, &list[i])
		}
	}
	return out
}

// Parts returns the Delivery to pass to Engine.LoadPart for a large entry, and nil for other entries. Fields is incomplete until SetBody is
// called.
func (s *StreamEntry) Parts() *Delivery {
	if s.location.Large == nil {
		return nil
	}
	return &Delivery{ID: MessageID{Index: s.location.index}, Large: s.location.Large}
}

// SetBody completes a large entry's fields from its concatenated parts. It takes ownership of body.
func (s *StreamEntry) SetBody(body []byte) (err error) {
	if s.location.Large.Fields {
		s.Fields, err = ReadFields(body)
	} else {
		s.Fields = s.Fields[2:] // drop the FieldBodyBytes field
		s.Fields[1] = body
	}
	s.location.Large = nil
	return err
}

// FieldsLen returns the number of bytes that AppendFields appends.
func FieldsLen(fields [][]byte) int {
	n := codec.UvarintLen(uint64(len(fields)))
	for _, f := range fields {
		n += codec.UvarintLen(uint64(len(f))) + len(f)
	}
	return n
}

// AppendFields appends the body of a stream entry's record: a count, then each length-prefixed field.
func AppendFields(b []byte, fields [][]byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(fields)))
	for _, f := range fields {
		b = codec.AppendBytes(b, f)
	}
	return b
}

// checkFields reports whether body is a well-formed list of alternating names and values.
func checkFields(body []byte) bool {
	r := NewReader(body)
	n := r.Count(1)
	for range n {
		r.Bytes()
	}
	return r.Done() && n%2 == 0
}

// decodeFields decodes a body that passed checkFields. The fields alias body.
func decodeFields(body []byte) [][]byte {
	r := NewReader(body)
	out := make([][]byte, r.Count(1))
	for i := range out {
		out[i] = r.Bytes()
	}
	return out
}
