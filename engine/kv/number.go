package kv

import (
	"bytes"
	"math"
	"math/big"
	"strconv"
	"strings"
)

// parseFloat accepts a decimal number that is in range, or an infinity.
func parseFloat(b []byte) (float64, bool) {
	f, inRange, ok := strtod(b)
	return f, ok && inRange && !bytes.ContainsAny(b, "xX")
}

// strtod parses all of b as C does, but accepts neither spaces nor NaN. A number that is out of range becomes 0 or infinite.
func strtod(b []byte) (f float64, inRange, ok bool) {
	text, ok := floatSyntax(b)
	if !ok {
		return 0, false, false
	}
	f, err := strconv.ParseFloat(text, 64)
	if math.IsNaN(f) || err != nil && !math.IsInf(f, 0) {
		return 0, false, false
	}
	return f, err == nil && (f != 0 || isZero(text)), true
}

// floatSyntax converts C's syntax for a floating-point number to Go's.
func floatSyntax(b []byte) (string, bool) {
	text := string(b)
	if strings.ContainsAny(text, "xX") && !strings.ContainsAny(text, "pP") {
		text += "p0"
	}
	return text, !strings.Contains(text, "_")
}

// isZero reports whether all digits of a number's mantissa are 0.
func isZero(text string) bool {
	rest := strings.TrimLeft(text, "+-0.xX")
	return rest == "" || rest[0]|0x20 == 'p' || rest[0]|0x20 == 'e' && !strings.ContainsAny(text, "xX")
}

func addInts(a, b int64) int64 {
	sum := a + b
	if (sum < a) != (b < 0) {
		fail(errOverflow)
	}
	return sum
}

// INCRBYFLOAT and HINCRBYFLOAT compute in the long double of x86, which is why 0.1 + 0.2 is 0.3 there.
const (
	longDoubleBits     = 64
	longDoubleExpMax   = 16384
	longDoubleExpMin   = -16444
	longDoubleTextMax  = 5 << 10
	longDoubleDecimals = 17
)

// longDoubleArg parses a long double, or fails with the given error.
func longDoubleArg(arg []byte, otherwise string) *big.Float {
	if len(arg) >= longDoubleTextMax {
		fail(otherwise)
	}
	short, inRange, ok := strtod(arg)
	if !ok {
		fail(otherwise)
	}
	f := new(big.Float).SetPrec(longDoubleBits)
	if inRange && (short == 0 || math.IsInf(short, 0)) {
		return f.SetFloat64(short)
	}
	// A rough parse checks the range, which bounds the cost of the exact one.
	text, _ := floatSyntax(arg)
	if _, _, err := f.Parse(text, 0); err != nil || f.IsInf() || f.Sign() == 0 || f.MantExp(nil) > longDoubleExpMax || f.MantExp(nil) < longDoubleExpMin {
		fail(otherwise)
	}
	exact, ok := new(big.Rat).SetString(text)
	if !ok {
		fail(otherwise)
	}
	return f.SetRat(exact)
}

func addLongDoubles(a, b *big.Float) []byte {
	if a.IsInf() || b.IsInf() || a.Add(a, b).MantExp(nil) > longDoubleExpMax {
		fail("ERR increment would produce NaN or Infinity")
	}
	return formatLongDouble(a)
}

func formatLongDouble(f *big.Float) []byte {
	text := bytes.TrimSuffix(bytes.TrimRight(f.Append(nil, 'f', longDoubleDecimals), "0"), []byte("."))
	if string(text) == "-0" {
		return text[1:]
	}
	return text
}
