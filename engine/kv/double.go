package kv

import (
	"bytes"
	"math"
	"math/big"
	"math/bits"
	"strconv"
	"sync"

	"tercet.dev/tercet/engine/feature"
)

// AppendDouble formats f as Valkey formats a score.
func AppendDouble(b []byte, f float64) []byte { return appendDouble(b, f, grisu2) }

// score returns a score as a reply. Client sessions store replies, so the digits depend on the level.
func (k *Keyspace) score(f float64) Value {
	if k.Level < feature.Level5 {
		return Value{Type: TypeDouble, Bytes: appendDouble(nil, f, shortest)}
	}
	return Double(f)
}

// appendDouble lays out the decimal number digits × 10^last that convert finds for a positive number.
func appendDouble(b []byte, f float64, convert func(float64) (digits uint64, last int)) []byte {
	if math.IsNaN(f) {
		return append(b, "nan"...)
	}
	if math.Signbit(f) {
		b, f = append(b, '-'), -f
	}
	switch {
	case math.IsInf(f, 0):
		return append(b, "inf"...)
	case f == math.Trunc(f) && f <= 1<<62:
		return strconv.AppendInt(b, int64(f), 10)
	}
	n, last := convert(f)
	digits, text := strconv.AppendUint(make([]byte, 0, 20), n, 10), make([]byte, 0, 32)
	whole := len(digits) + last
	exp := max(whole-1, 1-whole)
	const zeros = "00000000"
	switch plain := last < 0 && (last > -7 || exp < 4); {
	case last >= 0 && last < 8:
		text = append(append(text, digits...), zeros[:last]...)
	case plain && whole > 0:
		text = append(append(append(text, digits[:whole]...), '.'), digits[whole:]...)
	case plain:
		text = append(append(append(text, "0."...), zeros[:-whole]...), digits...)
	default:
		text = append(text, digits[0])
		if len(digits) > 1 {
			text = append(append(text, '.'), digits[1:]...)
		}
		sign := "e+"
		if whole <= 0 {
			sign = "e-"
		}
		text = strconv.AppendInt(append(text, sign...), int64(exp), 10)
	}
	return append(b, text...)
}

// shortest returns the fewest digits that identify f.
func shortest(f float64) (digits uint64, last int) {
	mantissa, exponent, _ := bytes.Cut(strconv.AppendFloat(nil, f, 'e', -1, 64), []byte("e"))
	last, _ = strconv.Atoi(string(exponent))
	for _, c := range mantissa {
		if c != '.' {
			digits, last = 10*digits+uint64(c-'0'), last-1
		}
	}
	return digits, last + 1
}

// A power is 10^decimal, rounded to mantissa × 2^binary.
type power struct {
	mantissa        uint64
	binary, decimal int
}

var powers = sync.OnceValue(func() (table []power) {
	for decimal := -348; decimal <= 340; decimal += 8 {
		exact, _ := new(big.Rat).SetString("1e" + strconv.Itoa(decimal))
		f := new(big.Float).SetPrec(64).SetRat(exact)
		binary := f.MantExp(nil) - 64
		mantissa, _ := f.SetMantExp(f, -binary).Uint64()
		table = append(table, power{mantissa, binary, decimal})
	}
	return table
})

func (p power) times(x uint64) uint64 {
	hi, lo := bits.Mul64(x, p.mantissa)
	return hi + lo>>63
}

// grisu2 returns digits that identify f, by Loitsch's Grisu2 as in Valkey. Now and then they are not
// the fewest or the nearest.
func grisu2(f float64) (digits uint64, last int) {
	const implicit = 1 << 52
	mantissa, exp := math.Float64bits(f)%implicit, int(math.Float64bits(f)>>52)
	if exp > 0 {
		mantissa += implicit
	}
	// The numbers between mid-below and mid+above, times 2^exp, round to f.
	shift := bits.LeadingZeros64(mantissa)
	mid, above, exp := mantissa<<shift, uint64(1)<<(shift-1), max(exp, 1)-1075-shift
	below := above
	if mantissa == implicit {
		below /= 2
	}
	// Scale them to a fixed point of 32 to 60 bits. Two powers can fit, so the first guess matters.
	table := powers()
	i := (int(float64(-exp-len(table))*(math.Ln2/math.Ln10)) - table[0].decimal) / 8
	for exp+table[i].binary+64 < -60 {
		i++
	}
	for exp+table[i].binary+64 > -32 {
		i--
	}
	p := table[i]
	high, unit := p.times(mid+above)-1, uint64(1)<<-(exp+p.binary+64)
	width, distance := high-p.times(mid-below)-1, high-p.times(mid)

	// Cut the upper bound to the fewest digits that stay in the interval, then step towards f.
	digits, rest, last := high/unit, high%unit, -p.decimal
	if rest > width {
		for rest >= width {
			digits, rest = 10*digits+10*rest/unit, 10*rest%unit
			width, distance, last = 10*width, 10*distance, last-1
		}
	} else {
		for digits >= 10 && rest+digits%10*unit <= width {
			digits, rest, unit, last = digits/10, rest+digits%10*unit, 10*unit, last+1
		}
	}
	for rest < distance && width-rest >= unit && distance-rest > unit/2 {
		digits, rest = digits-1, rest+unit
	}
	return digits, last
}
