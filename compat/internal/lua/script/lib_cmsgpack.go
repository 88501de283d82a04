package script

import (
	"errors"
	"io"
	"strings"

	"github.com/vmihailenco/msgpack/v5"
	"github.com/vmihailenco/msgpack/v5/msgpcode"
	lua "github.com/yuin/gopher-lua"
)

var cmsgpackFunctions = functions{
	"pack":         cmsgpackPack,
	"unpack":       cmsgpackUnpack,
	"unpack_one":   func(c call) int { return c.unpackSome(1, c.optionalInt(2, 0)) },
	"unpack_limit": func(c call) int { return c.unpackSome(c.intArg(2), c.optionalInt(3, 0)) },
}

// packDepthMax is the nesting from which cmsgpack packs a table as nil.
const packDepthMax = 16

func cmsgpackPack(c call) int {
	if c.GetTop() == 0 {
		c.badArgument(0, "MessagePack pack needs input.")
	}
	b := c.buffer()
	e := msgpack.NewEncoder(&b)
	for i := 1; i <= c.GetTop(); i++ {
		c.pack(e, c.Get(i), 0)
	}
	return c.result(b.value())
}

func (c call) pack(e *msgpack.Encoder, value lua.LValue, depth int) {
	c.work(3)
	switch v := value.(type) {
	case lua.LBool:
		c.checkMsgpack(e.EncodeBool(bool(v)))
	case lua.LString:
		c.checkMsgpack(e.EncodeString(string(v)))
	case lua.LNumber:
		switch f := float64(v); {
		case float64(toInt64(f)) == f:
			c.checkMsgpack(e.EncodeInt(int64(f)))
		case float64(float32(f)) == f:
			c.checkMsgpack(e.EncodeFloat32(float32(f)))
		default:
			c.checkMsgpack(e.EncodeFloat64(f))
		}
	case *lua.LTable:
		c.packTable(e, v, depth)
	default:
		c.checkMsgpack(e.EncodeNil())
	}
}

func (c call) packTable(e *msgpack.Encoder, t *lua.LTable, depth int) {
	if depth == packDepthMax {
		c.checkMsgpack(e.EncodeNil())
		return
	}
	count, largest, isArray := c.shape(t)
	if isArray && count == largest {
		c.checkMsgpack(e.EncodeArrayLen(count))
		for i := range count {
			c.pack(e, getIndex(t, i+1), depth+1)
		}
		return
	}
	c.checkMsgpack(e.EncodeMapLen(count))
	for key, value := range c.entries(t) {
		c.pack(e, key, depth+1)
		c.pack(e, value, depth+1)
	}
}

func (c call) checkMsgpack(err error) {
	switch {
	case err == nil:
	case errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF):
		c.fail("Missing bytes in input.")
	default:
		c.fail("Bad data format in input.")
	}
}

// unpacker decodes MessagePack. The decoder does not buffer, so strings are cut from the input without a copy.
type unpacker struct {
	call
	input   string
	reader  *strings.Reader
	decoder *msgpack.Decoder
}

// unpack pushes up to most values from input. It returns their number and that of the bytes left.
func (c call) unpack(input string, most int) (n, left int) {
	u := unpacker{c, input, strings.NewReader(input), msgpack.GetDecoder()}
	defer msgpack.PutDecoder(u.decoder)
	u.decoder.Reset(u.reader)
	for ; n < most && u.reader.Len() > 0; n++ {
		if n == plainResultsMax {
			c.fail("too many return values at once; use unpack_one or unpack_limit instead.")
		}
		c.Push(u.value(1))
	}
	return n, u.reader.Len()
}

func cmsgpackUnpack(c call) int {
	input := c.stringArg(1)
	n, _ := c.unpack(input, len(input))
	return n
}

// unpackSome returns the offset of the next value, or -1 at the end, followed by up to most values.
func (c call) unpackSome(most, offset int) int {
	input := c.stringArg(1)
	if offset < 0 || most < 0 {
		c.fail("Invalid request to unpack with offset of %d and limit of %d.", offset, len(input))
	}
	if offset > len(input) {
		c.fail("Start offset %d greater than input length %d.", offset, len(input))
	}
	c.SetTop(0)
	c.Push(integer(-1))
	n, left := c.unpack(input[offset:], most)
	if left > 0 {
		c.Replace(1, integer(len(input)-left))
	}
	return 1 + n
}

func decoded[T any](u *unpacker, decode func() (T, error)) T {
	v, err := decode()
	u.checkMsgpack(err)
	return v
}

// size reads the length of a string, array or map. Each unit of it takes at least one byte.
func (u *unpacker) size(decode func() (int, error)) int {
	n := decoded(u, decode)
	if n > u.reader.Len() {
		u.checkMsgpack(io.EOF)
	}
	return n
}

func (u *unpacker) value(depth int) lua.LValue {
	u.work(3)
	if depth > dataDepthMax {
		u.fail("Found too many nested data structures (%d)", depth)
	}
	switch code := decoded(u, u.decoder.PeekCode); {
	case code == msgpcode.Nil:
		u.checkMsgpack(u.decoder.DecodeNil())
		return lua.LNil
	case code == msgpcode.True || code == msgpcode.False:
		return lua.LBool(decoded(u, u.decoder.DecodeBool))
	case code == msgpcode.Uint64:
		return lua.LNumber(decoded(u, u.decoder.DecodeUint64))
	case code == msgpcode.Float || code == msgpcode.Double:
		return lua.LNumber(decoded(u, u.decoder.DecodeFloat64))
	case msgpcode.IsString(code):
		n := u.size(u.decoder.DecodeBytesLen)
		end, err := u.reader.Seek(int64(n), io.SeekCurrent)
		u.checkMsgpack(err)
		return u.stringValue(u.input[int(end)-n : end])
	case msgpcode.IsFixedArray(code) || code == msgpcode.Array16 || code == msgpcode.Array32:
		n := u.size(u.decoder.DecodeArrayLen)
		t := u.newTable(n)
		for i := range n {
			t.RawSetInt(i+1, u.value(depth+1))
		}
		return t
	case msgpcode.IsFixedMap(code) || code == msgpcode.Map16 || code == msgpcode.Map32:
		t := u.newTable(0)
		for range u.size(u.decoder.DecodeMapLen) {
			u.rawSet(t, u.value(depth+1), u.value(depth+1))
		}
		return t
	default: // An integer, or a type that cmsgpack does not know.
		return integer(int(decoded(u, u.decoder.DecodeInt64)))
	}
}
