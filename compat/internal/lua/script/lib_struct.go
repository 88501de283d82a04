package script

import (
	"cmp"
	"fmt"
	"iter"
	"math"
	"math/bits"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// The library struct converts between values and binary records. Sizes and the default byte order
// are those of Valkey on x86-64, on every platform.
var structFunctions = functions{"pack": structPack, "unpack": structUnpack, "size": structSize}

const structIntBytesMax, structAlignMax = 32, 8

// structField is one option of a format that stands for bytes.
type structField struct {
	code        byte
	size, align int
	bigEndian   bool
}

// padding returns the number of bytes between an offset and the field.
func (f structField) padding(offset int) int {
	if f.size == 0 || f.code == 'c' {
		return 0
	}
	unit := min(f.size, f.align)
	return (unit - offset&(unit-1)) & (unit - 1)
}

// shift returns the position in a number of the field's i-th byte.
func (f structField) shift(i int) int {
	if f.bigEndian {
		i = f.size - 1 - i
	}
	return 8 * i
}

// structFields iterates over the format in the first argument.
func (c call) structFields() iter.Seq[structField] {
	format := c.stringArg(1)
	number := func(otherwise int) int {
		for n := 0; format != "" && format[0] >= '0' && format[0] <= '9'; format = format[1:] {
			c.work(1)
			n = 10*n + int(format[0]-'0')
			if n > math.MaxInt32 {
				c.fail("integral size overflow")
			}
			otherwise = n
		}
		return otherwise
	}
	return func(yield func(structField) bool) {
		for f := (structField{align: 1}); format != "" && format[0] != 0; {
			c.work(4)
			switch f.code, format = format[0], format[1:]; f.code {
			case ' ':
				continue
			case '<', '>':
				f.bigEndian = f.code == '>'
				continue
			case '!':
				f.align = number(structAlignMax)
				if bits.OnesCount(uint(f.align)) != 1 {
					c.fail("alignment %d is not a power of 2", f.align)
				}
				continue
			case 's':
				f.size = 0
			case 'b', 'B', 'x':
				f.size = 1
			case 'h', 'H':
				f.size = 2
			case 'f':
				f.size = 4
			case 'l', 'L', 'T', 'd':
				f.size = 8
			case 'c':
				f.size = number(1)
			case 'i', 'I':
				f.size = number(4)
				if f.size > structIntBytesMax {
					c.fail("integral size %d is larger than limit of %d", f.size, structIntBytesMax)
				}
			default:
				c.badArgument(1, fmt.Sprintf("invalid format option '%c'", f.code))
			}
			if !yield(f) {
				return
			}
		}
	}
}

var structZeros = strings.Repeat("\x00", structIntBytesMax)

func structPack(c call) int {
	fields, b, offset, arg := c.structFields(), c.buffer(), 0, 1
	c.Push(lua.LNil) // Valkey reports a missing argument as nil
	for f := range fields {
		padding := f.padding(offset)
		b.add(structZeros[:padding])
		if f.code != 'x' {
			arg++
		}
		switch f.code {
		case 'x':
			b.addByte(0)
		case 'c', 's':
			s := c.stringArg(arg)
			f.size = cmp.Or(f.size, len(s))
			if f.size > len(s) {
				c.badArgument(arg+1, "string too short")
			}
			b.add(s[:f.size])
			if f.code == 's' {
				b.addByte(0)
				f.size++
			}
		default:
			word := f.encode(c.numberArg(arg))
			for i := range f.size {
				b.addByte(byte(word >> f.shift(i)))
			}
		}
		offset += padding + f.size
	}
	return c.result(b.value())
}

func (f structField) encode(n float64) uint64 {
	switch {
	case f.code == 'f':
		return uint64(math.Float32bits(float32(n)))
	case f.code == 'd':
		return math.Float64bits(n)
	case n >= 1<<63:
		return uint64(toInt64(n-(1<<63))) ^ 1<<63
	}
	return uint64(toInt64(n))
}

func (f structField) decode(data string) float64 {
	var word uint64
	for i := range f.size {
		word |= uint64(data[i]) << f.shift(i)
	}
	switch f.code {
	case 'f':
		return float64(math.Float32frombits(uint32(word)))
	case 'd':
		return math.Float64frombits(word)
	case 'b', 'h', 'i', 'l':
		unused := max(64-8*f.size, 0)
		return float64(int64(word<<unused) >> unused)
	}
	return float64(word)
}

// structUnpack returns the values of a record, and the position after it.
func structUnpack(c call) int {
	fields, data, offset, top := c.structFields(), c.stringArg(2), c.optionalInt(3, 1)-1, c.GetTop()
	if offset == -1 {
		c.badArgument(3, "offset must be 1 or greater")
	}
	take := func(n int) string {
		if offset < 0 || n < 0 || n > len(data)-offset {
			c.badArgument(2, "data string too short")
		}
		offset += n
		return data[offset-n : offset]
	}
	for f := range fields {
		if c.GetTop() >= plainResultsMax {
			c.fail("stack overflow (too many results)")
		}
		take(f.padding(offset))
		switch field := take(f.size); {
		case f.code == 'x':
		case f.code == 's':
			end := c.indexOf(data[offset:], "\x00")
			if end < 0 {
				c.fail("unfinished string in data")
			}
			c.Push(lua.LString(take(end + 1)[:end]))
		case f.code != 'c':
			c.Push(lua.LNumber(f.decode(field)))
		case f.size > 0:
			c.Push(lua.LString(field))
		default: // the previous value is the length, and is not returned
			length, ok := c.toNumber(c.Get(-1))
			if !ok || c.GetTop() == top {
				c.fail("format 'c0' needs a previous size")
			}
			c.Replace(-1, lua.LString(take(int(toInt64(length)))))
		}
	}
	c.Push(integer(offset + 1))
	return c.GetTop() - top
}

func structSize(c call) int {
	size := 0
	for f := range c.structFields() {
		switch {
		case f.code == 's':
			c.badArgument(1, "option 's' has no fixed size")
		case f.code == 'c' && f.size == 0:
			c.badArgument(1, "option 'c0' has no fixed size")
		}
		size += f.padding(size) + f.size
	}
	return c.result(integer(size))
}
