package script

import "math"

// Go's Pow, Exp and Log can be off in the last digits, where the C library under Valkey rounds to the nearest number. That
// shows in floor(27^(1/3)). These functions correct Go's results with a logarithm of about twice the precision.

// powerWork is the work of one of them.
const powerWork = 64

func pow(x, y float64) float64 {
	r := math.Pow(x, y)
	if !isNormal(r) || !isNormal(x) || !isFinite(y) {
		return r
	}
	return corrected(r, wideLog(math.Abs(x)).times(wide{y, 0}))
}

func exp(x float64) float64 {
	r := math.Exp(x)
	if !isNormal(r) {
		return r
	}
	return corrected(r, wide{x, 0})
}

func log(x float64) float64 {
	if x <= 0 || !isFinite(x) {
		return math.Log(x)
	}
	return wideLog(x).high
}

func isNormal(x float64) bool { return isFinite(x) && math.Abs(x) >= 0x1p-1022 }

// corrected returns the number near r whose magnitude has the given logarithm.
func corrected(r float64, logarithm wide) float64 {
	has := wideLog(math.Abs(r))
	return math.FMA(r, math.Expm1(logarithm.plus(wide{-has.high, -has.low}).high), r)
}

// A wide number is the sum of two floats. The second is the rounding error of the first.
type wide struct{ high, low float64 }

// exactSum returns a + b with its rounding error.
func exactSum(a, b float64) wide {
	sum := a + b
	part := sum - a
	return wide{sum, (a - (sum - part)) + (b - part)}
}

func (a wide) plus(b wide) wide {
	sum := exactSum(a.high, b.high)
	return exactSum(sum.high, sum.low+a.low+b.low)
}

func (a wide) times(b wide) wide {
	product := float64(a.high * b.high) // the conversion prevents a fused multiply-add
	return exactSum(product, math.FMA(a.high, b.high, -product)+a.high*b.low+a.low*b.high)
}

func (a wide) over(b wide) wide {
	quotient := a.high / b.high
	return exactSum(quotient, a.plus(b.times(wide{-quotient, 0})).high/b.high)
}

var (
	wideLn2 = wide{math.Ln2, math.Ln2 - 0x1.62e42fefa39efp-1}
	// oddInverses are 1/1, 1/3, 1/5 and so on. Each term of wideLog's series adds five bits.
	oddInverses = func() (inverses [17]wide) {
		for i := range inverses {
			inverses[i] = wide{1, 0}.over(wide{float64(2*i + 1), 0})
		}
		return inverses
	}()
)

// wideLog returns the natural logarithm of a positive x. With s = (m-1)/(m+1), that of m is 2(s + s³/3 + s⁵/5 + …).
func wideLog(x float64) wide {
	m, exponent := math.Frexp(x)
	if m < math.Sqrt2/2 {
		m, exponent = 2*m, exponent-1
	}
	s := exactSum(m, -1).over(exactSum(m, 1))
	square, series := s.times(s), wide{}
	for i := len(oddInverses) - 1; i >= 0; i-- {
		series = series.times(square).plus(oddInverses[i])
	}
	return series.times(s.plus(s)).plus(wideLn2.times(wide{float64(exponent), 0}))
}
