package script

import (
	"bytes"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

var stringFunctions = functions{
	"byte":    stringByte,
	"char":    stringChar,
	"find":    stringFind,
	"format":  stringFormat,
	"gfind":   stringGMatch,
	"gmatch":  stringGMatch,
	"gsub":    stringGSub,
	"len":     func(c call) int { return c.result(integer(len(c.stringArg(1)))) },
	"lower":   edit(func(b []byte) { flipCase(b, 'A', 'Z') }),
	"match":   stringMatch,
	"rep":     stringRep,
	"reverse": edit(slices.Reverse[[]byte]),
	"sub": func(c call) int {
		return c.result(lua.LString(substring(c.stringArg(1), c.intArg(2), c.optionalInt(3, -1))))
	},
	"upper": edit(func(b []byte) { flipCase(b, 'a', 'z') }),
}

// fromStart converts a position that counts from the end if it is negative.
func fromStart(position, size int) int {
	if position < 0 {
		return max(size+position+1, 0)
	}
	return position
}

func substring(s string, first, last int) string {
	first, last = max(fromStart(first, len(s)), 1), min(fromStart(last, len(s)), len(s))
	if first > last {
		return ""
	}
	return s[first-1 : last]
}

// edit returns a function that changes a copy of its argument.
func edit(change func([]byte)) func(call) int {
	return func(c call) int {
		b := c.buffer()
		b.add(c.stringArg(1))
		c.work(len(b.bytes) / scanRate)
		change(b.bytes)
		return c.result(b.value())
	}
}

func flipCase(b []byte, from, to byte) {
	for i, c := range b {
		if from <= c && c <= to {
			b[i] ^= 0x20
		}
	}
}

func stringByte(c call) int {
	first := c.optionalInt(2, 1)
	s := substring(c.stringArg(1), first, c.optionalInt(3, first))
	c.checkResults(len(s), "results: string slice too long")
	for i := range len(s) {
		c.Push(integer(int(s[i])))
	}
	return len(s)
}

func stringChar(c call) int {
	b := c.buffer()
	for i := 1; i <= c.GetTop(); i++ {
		code := c.intArg(i)
		if code < 0 || code > math.MaxUint8 {
			c.badArgument(i, "invalid value")
		}
		b.addByte(byte(code))
	}
	return c.result(b.value())
}

func stringRep(c call) int {
	s, n := c.stringArg(1), max(c.intArg(2), 0)
	size, b := len(s)*min(n, math.MaxInt32), c.buffer()
	b.reserve(size)
	for next := s; len(b.bytes) < size; next = asString(b.bytes) {
		b.add(next[:min(len(next), size-len(b.bytes))])
	}
	return c.result(b.value())
}

// directive matches what follows a % in a format: flags, width, precision and conversion.
var directive = regexp.MustCompile(`^(?s)([-+ #0]*)(\d*)(?:(\.)(\d*))?(.?)`)

// conversion is a parsed directive. Its precision is -1 if there is none.
type conversion struct {
	flags            string
	width, precision int
	verb             byte
}

func (c call) parseConversion(format string) (v conversion, rest string) {
	if format != "" && isLetter(format[0]) {
		return conversion{precision: -1, verb: format[0]}, format[1:]
	}
	c.work(64)
	parts := directive.FindStringSubmatch(format[:min(len(format), 16)])
	switch {
	case len(parts[1]) > 5:
		c.fail("invalid format (repeated flags)")
	case len(parts[2]) > 2 || len(parts[4]) > 2:
		c.fail("invalid format (width or precision too long)")
	case parts[5] == "":
		c.fail("invalid option '%%' to 'format'")
	}
	v = conversion{flags: parts[1], precision: -1, verb: parts[5][0]}
	v.width, _ = strconv.Atoi(parts[2]) // No digits mean 0.
	if parts[3] != "" {
		v.precision, _ = strconv.Atoi(parts[4])
	}
	return v, format[len(parts[0]):]
}

func stringFormat(c call) int {
	format, b := c.stringArg(1), c.buffer()
	for arg := 2; ; {
		c.work(1)
		literal, rest, found := c.cut(format, "%")
		b.add(literal)
		if !found {
			return c.result(b.value())
		}
		if strings.HasPrefix(rest, "%") {
			b.addByte('%')
			format = rest[1:]
			continue
		}
		if arg > c.GetTop() {
			c.badArgument(arg, "no value")
		}
		var v conversion
		v, format = c.parseConversion(rest)
		c.convert(&b, v, arg)
		arg++
	}
}

func (c call) convert(b *buffer, v conversion, arg int) {
	c.work(2 * numberTextWork)
	switch v.verb {
	case 'd', 'i':
		v.verb = 'd'
		v.print(b, toInt64(c.numberArg(arg)))
	case 'u', 'o', 'x', 'X':
		f := c.numberArg(arg)
		n := uint64(toInt64(f))
		if f >= 1<<63 && f < 1<<64 {
			n = uint64(f)
		}
		if v.verb == 'u' {
			v.verb = 'd'
		}
		v.print(b, n)
	case 'e', 'E', 'f', 'g', 'G':
		if v.precision < 0 {
			v.precision = 6
		}
		if f := c.numberArg(arg); isFinite(f) {
			_, exponent := math.Frexp(f) // Exact digits take arithmetic on a number of this many bits.
			c.work(32 + 2*max(exponent, -exponent))
			v.print(b, f)
		} else {
			v.pad(b, formatNumber(f))
		}
	case 'c':
		v.pad(b, string([]byte{byte(c.intArg(arg))}))
	case 's':
		s := c.stringArg(arg)
		if v.precision >= 0 {
			s = s[:min(len(s), v.precision)]
		}
		v.pad(b, s)
	case 'q':
		b.addByte('"')
		b.addEscaped(c.stringArg(arg), &luaEscapes)
		b.addByte('"')
	default:
		c.fail("invalid option '%%%c' to 'format'", v.verb)
	}
}

var luaEscapes = [256]string{'"': `\"`, '\\': `\\`, '\n': "\\\n", '\r': `\r`, 0: `\000`}

// print formats a number, for which Go's directives agree with C's.
func (v conversion) print(b *buffer, number any) {
	if v.precision < 0 {
		fmt.Fprintf(b, "%"+v.flags+"*"+string(rune(v.verb)), v.width, number)
	} else {
		fmt.Fprintf(b, "%"+v.flags+"*.*"+string(rune(v.verb)), v.width, v.precision, number)
	}
}

// pad counts bytes, where Go's directives count runes.
func (v conversion) pad(b *buffer, s string) {
	before, after := asString(bytes.Repeat([]byte{' '}, max(v.width-len(s), 0))), ""
	if strings.Contains(v.flags, "-") {
		before, after = after, before
	}
	b.add(before)
	b.add(s)
	b.add(after)
}
