package script

import (
	"fmt"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	lua "github.com/yuin/gopher-lua"
)

// Go's JSON packages replace bytes that are not UTF-8, which cjson passes through, so the codec is written here.
var cjsonFunctions = functions{"encode": cjsonEncode, "decode": cjsonDecode}

var jsonNull = &lua.LUserData{Metatable: lua.LNil}

// dataDepthMax is cjson's bound on nesting. cmsgpack.unpack has the same.
const dataDepthMax = 1000

func (c call) checkOneArgument() {
	if c.GetTop() != 1 {
		c.badArgument(1, "expected 1 argument")
	}
}

func cjsonEncode(c call) int {
	c.checkOneArgument()
	b := c.buffer()
	c.encodeJSON(&b, c.Get(1), 1)
	return c.result(b.value())
}

func (c call) encodeJSON(b *buffer, value lua.LValue, depth int) {
	c.work(1)
	switch v := value.(type) {
	case *lua.LNilType, *lua.LUserData:
		b.add("null")
	case lua.LBool:
		b.add(v.String())
	case lua.LNumber:
		if !isFinite(float64(v)) {
			c.fail("Cannot serialise number: must not be NaN or Inf")
		}
		c.work(numberTextWork)
		b.add(formatNumber(float64(v)))
	case lua.LString:
		quoteJSON(b, string(v))
	case *lua.LTable:
		if depth > dataDepthMax {
			c.fail("Cannot serialise, excessive nesting (%d)", depth)
		}
		count, largest, isArray := c.shape(v)
		if !isArray || count == 0 {
			c.encodeObject(b, v, depth)
			return
		}
		if largest > max(2*count, 10) {
			c.fail("Cannot serialise table: excessively sparse array")
		}
		separator := byte('[')
		for i := range largest {
			b.addByte(separator)
			separator = ','
			c.encodeJSON(b, getIndex(v, i+1), depth+1)
		}
		b.addByte(']')
	default:
		c.fail("Cannot serialise %s: type not supported", value.Type())
	}
}

func (c call) encodeObject(b *buffer, t *lua.LTable, depth int) {
	b.addByte('{')
	separator := ""
	for key, value := range c.entries(t) {
		name, ok := c.toString(key)
		if !ok {
			c.fail("Cannot serialise %s: table key must be a number or string", key.Type())
		}
		b.add(separator)
		separator = ","
		quoteJSON(b, name)
		b.addByte(':')
		c.encodeJSON(b, value, depth+1)
	}
	b.addByte('}')
}

// The bytes that have a short escape, and the letters of those escapes.
const jsonEscaped, jsonEscapeLetters = "\"\\/\b\f\n\r\t", `"\/bfnrt`

var jsonEscapes = func() (escapes [256]string) {
	for c := range byte(0x80) {
		if i := strings.IndexByte(jsonEscaped, c); i >= 0 {
			escapes[c] = `\` + jsonEscapeLetters[i:i+1]
		} else if c < ' ' || c == 0x7f {
			escapes[c] = fmt.Sprintf(`\u%04x`, c)
		}
	}
	return escapes
}()

func quoteJSON(b *buffer, s string) {
	b.addByte('"')
	b.addEscaped(s, &jsonEscapes)
	b.addByte('"')
}

// jsonDecoder reads one token ahead.
type jsonDecoder struct {
	call
	text string
	// token is cjson's name for the current token, or the reason why it is invalid. It occupies text[start:end].
	token      string
	start, end int
	// scalar is the token's value, or nil if it has none.
	scalar lua.LValue
}

func cjsonDecode(c call) int {
	c.checkOneArgument()
	d := jsonDecoder{call: c, text: c.stringArg(1)}
	d.advance()
	v := d.value(1)
	d.expect("T_END", "the end")
	return c.result(v)
}

func (d *jsonDecoder) accept(token string) bool {
	if d.token != token {
		return false
	}
	d.advance()
	return true
}

func (d *jsonDecoder) expect(token, description string) {
	if !d.accept(token) {
		d.unexpected(description)
	}
}

func (d *jsonDecoder) unexpected(description string) {
	d.fail("Expected %s but found %s at character %d", description, d.token, d.start+1)
}

func (d *jsonDecoder) value(depth int) lua.LValue {
	if v := d.scalar; v != nil {
		d.advance()
		return v
	}
	if depth > dataDepthMax {
		d.fail("Found too many nested data structures (%d) at character %d", depth, d.end)
	}
	t := d.newTable(0)
	switch {
	case d.accept("T_ARR_BEGIN"):
		for i, more := 1, d.token != "T_ARR_END"; more; i, more = i+1, d.accept("T_COMMA") {
			d.setIndex(t, i, d.value(depth+1))
		}
		d.expect("T_ARR_END", "comma or array end")
	case d.accept("T_OBJ_BEGIN"):
		for more := d.token != "T_OBJ_END"; more; more = d.accept("T_COMMA") {
			key := d.scalar
			d.expect("T_STRING", "object key string")
			d.expect("T_COLON", "colon")
			d.setHashed(t, key, d.value(depth+1))
		}
		d.expect("T_OBJ_END", "comma or object end")
	default:
		d.unexpected("value")
	}
	return t
}

var jsonPunctuation = [256]string{'{': "T_OBJ_BEGIN", '}': "T_OBJ_END", '[': "T_ARR_BEGIN", ']': "T_ARR_END", ':': "T_COLON", ',': "T_COMMA"}

func (d *jsonDecoder) advance() {
	d.work(3)
	rest := strings.TrimLeft(d.text[d.end:], " \t\r\n")
	d.start, d.scalar = len(d.text)-len(rest), nil
	d.work((d.start - d.end) / scanRate)
	d.end = d.start
	switch {
	case rest == "":
		d.token = "T_END"
	case jsonPunctuation[rest[0]] != "":
		d.token = jsonPunctuation[rest[0]]
		d.end++
	case rest[0] == '"':
		d.scanString()
	default:
		d.scanWord(rest)
	}
}

func (d *jsonDecoder) scanWord(rest string) {
	n := 0
	for n < len(rest) && (isDigit(rest[n]) || isLetter(rest[n]) || strings.IndexByte("+-.", rest[n]) >= 0) {
		n++
	}
	d.end += n
	d.work(numberTextWork + n/2)
	switch word := rest[:n]; word {
	case "true", "false":
		d.token, d.scalar = "T_BOOLEAN", lua.LBool(word == "true")
	case "null":
		d.token, d.scalar = "T_NULL", jsonNull
	default:
		// Like cjson, accept whatever strtod does, such as inf and 0x10.
		if f, ok := parseNumber(word); ok && word[0] != '.' {
			d.token, d.scalar = "T_NUMBER", lua.LNumber(f)
		} else if rest[0] == '-' || isDigit(rest[0]) {
			d.token = "invalid number"
		} else {
			d.token = "invalid token"
		}
	}
}

func (d *jsonDecoder) scanString() {
	b := d.buffer()
	for i := d.start + 1; ; {
		n := 0
		for rest := d.text[i:]; n < len(rest) && rest[n] != '"' && rest[n] != '\\'; {
			n++
		}
		d.work(2 + n/scanRate)
		if i+n == len(d.text) {
			d.token, d.start = "unexpected end of string", len(d.text)
			return
		}
		s := d.text[i : i+n]
		i += n
		if d.text[i] == '"' {
			if b.bytes != nil {
				b.add(s)
				s = b.finish()
			}
			d.token, d.scalar, d.end = "T_STRING", lua.LString(s), i+1
			return
		}
		r, size := unescapeJSON(d.text[i:])
		if size == 0 {
			d.token, d.start = "invalid escape code", i
			if strings.HasPrefix(d.text[i:], `\u`) {
				d.token = "invalid unicode escape code"
			}
			return
		}
		b.add(s)
		b.reserve(utf8.UTFMax)
		b.bytes = utf8.AppendRune(b.bytes, r)
		i += size
	}
}

// unescapeJSON decodes the escape at the start of s. The size is 0 if it is invalid.
func unescapeJSON(s string) (r rune, size int) {
	if len(s) > 1 {
		if i := strings.IndexByte(jsonEscapeLetters, s[1]); i >= 0 {
			return rune(jsonEscaped[i]), 2
		}
	}
	r, ok := codeUnit(s)
	if !ok {
		return 0, 0
	}
	if !utf16.IsSurrogate(r) {
		return r, 6
	}
	low, _ := codeUnit(s[6:])
	r = utf16.DecodeRune(r, low)
	if r == utf8.RuneError {
		return 0, 0
	}
	return r, 12
}

func codeUnit(s string) (rune, bool) {
	if len(s) < 6 || s[:2] != `\u` {
		return 0, false
	}
	n, err := strconv.ParseUint(s[2:6], 16, 16)
	return rune(n), err == nil
}
