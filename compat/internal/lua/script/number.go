package script

import (
	"errors"
	"math"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// smallIntegers saves the allocation that converting a number to an interface takes.
var smallIntegers = func() (values [1024]lua.LValue) {
	for i := range values {
		values[i] = lua.LNumber(i)
	}
	return values
}()

func integer(n int) lua.LValue {
	if uint(n) < uint(len(smallIntegers)) {
		return smallIntegers[n]
	}
	return lua.LNumber(n)
}

// toInt64 truncates f. Like C on x86-64, it returns the smallest integer if f is out of range.
func toInt64(f float64) int64 {
	if f >= -1<<63 && f < 1<<63 {
		return int64(f)
	}
	return math.MinInt64
}

// toNumber converts a number or a numeric string.
func (m *meter) toNumber(v lua.LValue) (float64, bool) {
	switch v := v.(type) {
	case lua.LNumber:
		return float64(v), true
	case lua.LString:
		m.work(numberTextWork + len(v)/2)
		return parseNumber(string(v))
	}
	return 0, false
}

// toString is the function toString, with a charge for formatting.
func (m *meter) toString(v lua.LValue) (string, bool) {
	if _, ok := v.(lua.LNumber); ok {
		m.work(numberTextWork)
	}
	return toString(v)
}

// toString converts a string or a number.
func toString(v lua.LValue) (string, bool) {
	switch v := v.(type) {
	case lua.LString:
		return string(v), true
	case lua.LNumber:
		return formatNumber(float64(v)), true
	}
	return "", false
}

const spaces = " \t\n\v\f\r"

// parseNumber accepts what C's strtod does, with white space around it, up to a length of sliceBytes.
func parseNumber(s string) (float64, bool) {
	s = strings.Trim(s, spaces)
	if s == "" || len(s) > sliceBytes || strings.IndexByte(s, '_') >= 0 {
		return 0, false
	}
	if digits := strings.TrimLeft(s, "+-"); len(digits) > 2 && digits[0] == '0' && digits[1]|0x20 == 'x' && !strings.ContainsAny(s, "pP") {
		s += "p0" // Go requires the exponent.
	}
	f, err := strconv.ParseFloat(s, 64)
	return f, err == nil || errors.Is(err, strconv.ErrRange)
}

// formatNumber is C's "%.14g".
func formatNumber(f float64) string {
	switch {
	case f == math.Trunc(f) && f != 0 && math.Abs(f) < 1e14:
		return strconv.FormatInt(int64(f), 10)
	case isFinite(f):
		return strconv.FormatFloat(f, 'g', 14, 64)
	}
	text := "inf"
	if math.IsNaN(f) {
		text = "nan"
	}
	if math.Signbit(f) {
		return "-" + text
	}
	return text
}

func isFinite(f float64) bool { return !math.IsInf(f, 0) && !math.IsNaN(f) }
