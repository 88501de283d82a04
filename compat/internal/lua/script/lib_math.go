package script

import (
	"fmt"
	"math"
	"math/bits"
	"math/rand/v2"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

var mathConstants = fields{"huge": lua.LNumber(math.Inf(1)), "pi": lua.LNumber(math.Pi)}

var mathFunctions = functions{
	"abs": unary(math.Abs), "ceil": unary(math.Ceil), "floor": unary(math.Floor), "sqrt": unary(math.Sqrt),
	"exp": precise(unary(exp)), "log": precise(unary(log)), "log10": unary(log10), "pow": precise(binary(pow)),
	"sin": unary(math.Sin), "cos": unary(math.Cos), "tan": unary(math.Tan),
	"sinh": unary(math.Sinh), "cosh": unary(math.Cosh), "tanh": unary(math.Tanh),
	"asin": unary(math.Asin), "acos": unary(math.Acos), "atan": unary(math.Atan), "atan2": binary(math.Atan2),
	"fmod": mathFMod, "mod": mathFMod,
	"deg": unary(func(x float64) float64 { return x / (math.Pi / 180) }),
	"rad": unary(func(x float64) float64 { return x * (math.Pi / 180) }),
	"max": extreme(func(x, best float64) bool { return x > best }),
	"min": extreme(func(x, best float64) bool { return x < best }),
	"frexp": func(c call) int {
		fraction, exponent := math.Frexp(c.numberArg(1))
		return c.result(lua.LNumber(fraction), integer(exponent))
	},
	"ldexp": func(c call) int { return c.result(lua.LNumber(math.Ldexp(c.numberArg(1), c.intArg(2)))) },
	"modf": func(c call) int {
		whole, fraction := math.Modf(c.numberArg(1))
		if math.IsInf(whole, 0) {
			fraction = 0
		}
		return c.result(lua.LNumber(whole), lua.LNumber(fraction))
	},
	"random":     mathRandom,
	"randomseed": func(c call) int { c.random.seed(uint32(c.intArg(1))); return 0 },
}

func unary(f func(float64) float64) func(call) int {
	return func(c call) int { return c.result(lua.LNumber(f(c.numberArg(1)))) }
}

func binary(f func(x, y float64) float64) func(call) int {
	return func(c call) int { return c.result(lua.LNumber(f(c.numberArg(1), c.numberArg(2)))) }
}

// precise charges for a function of power.go.
func precise(f func(call) int) func(call) int {
	return func(c call) int {
		c.work(powerWork)
		return f(c)
	}
}

// mathFMod charges for math.Mod's loop over the bits of the quotient.
func mathFMod(c call) int {
	x, y := c.numberArg(1), c.numberArg(2)
	_, high := math.Frexp(x)
	_, low := math.Frexp(y)
	c.work(max(high-low, 0))
	return c.result(lua.LNumber(math.Mod(x, y)))
}

func extreme(better func(x, best float64) bool) func(call) int {
	return func(c call) int {
		best := c.numberArg(1)
		for i := 2; i <= c.GetTop(); i++ {
			if x := c.numberArg(i); better(x, best) {
				best = x
			}
		}
		return c.result(lua.LNumber(best))
	}
}

// log10 is exact for powers of ten, as in C. Go's math.Log10(1000) is 2.9999999999999996.
func log10(x float64) float64 {
	y := math.Log10(x)
	if n := math.Round(y); isFinite(n) && math.Pow10(int(n)) == x {
		return n
	}
	return y
}

// rand48 is the generator of POSIX lrand48, which Valkey uses: after math.randomseed, both give the same numbers.
type rand48 struct {
	state  uint64
	seeded bool
}

func (r *rand48) seed(n uint32) { *r = rand48{uint64(n)<<16 | 0x330e, true} }

// float returns a number in [0, 1).
func (r *rand48) float() float64 {
	if !r.seeded {
		r.seed(rand.Uint32())
	}
	r.state = (r.state*0x5deece66d + 0xb) & (1<<48 - 1)
	return float64(r.state>>17%math.MaxInt32) / math.MaxInt32
}

func mathRandom(c call) int {
	c.impure = true
	r, n := c.random.float(), c.GetTop()
	if n == 0 {
		return c.result(lua.LNumber(r))
	}
	if n > 2 {
		c.fail("wrong number of arguments")
	}
	low, high := 1, c.intArg(n)
	if n == 2 {
		low = c.intArg(1)
	}
	if low > high {
		c.badArgument(n, "interval is empty")
	}
	return c.result(integer(low + int(r*float64(high-low+1))))
}

// bitFunctions is the library LuaBitOp, which computes with signed 32-bit integers.
var bitFunctions = functions{
	"tobit":   func(c call) int { return c.bitResult(c.bitArg(1)) },
	"bnot":    func(c call) int { return c.bitResult(^c.bitArg(1)) },
	"bswap":   func(c call) int { return c.bitResult(bits.ReverseBytes32(c.bitArg(1))) },
	"band":    bitFold(func(a, b uint32) uint32 { return a & b }),
	"bor":     bitFold(func(a, b uint32) uint32 { return a | b }),
	"bxor":    bitFold(func(a, b uint32) uint32 { return a ^ b }),
	"lshift":  bitShift(func(a uint32, n int) uint32 { return a << n }),
	"rshift":  bitShift(func(a uint32, n int) uint32 { return a >> n }),
	"arshift": bitShift(func(a uint32, n int) uint32 { return uint32(int32(a) >> n) }),
	"rol":     bitShift(bits.RotateLeft32),
	"ror":     bitShift(func(a uint32, n int) uint32 { return bits.RotateLeft32(a, -n) }),
	"tohex":   bitToHex,
}

func (c call) bitArg(n int) uint32 { return uint32(toInt64(math.RoundToEven(c.numberArg(n)))) }

func (c call) bitResult(v uint32) int { return c.result(integer(int(int32(v)))) }

func bitFold(op func(a, b uint32) uint32) func(call) int {
	return func(c call) int {
		v := c.bitArg(1)
		for i := 2; i <= c.GetTop(); i++ {
			v = op(v, c.bitArg(i))
		}
		return c.bitResult(v)
	}
}

func bitShift(op func(a uint32, n int) uint32) func(call) int {
	return func(c call) int { return c.bitResult(op(c.bitArg(1), int(c.bitArg(2)&31))) }
}

func bitToHex(c call) int {
	text, digits := fmt.Sprintf("%08x", c.bitArg(1)), c.optionalInt(2, 8)
	if digits < 0 {
		text, digits = strings.ToUpper(text), -digits
	}
	return c.result(lua.LString(text[8-min(digits, 8):]))
}
