package seal

import (
	"tercet.dev/tercet/internal/codec"
)

// Rates describes the token buckets of a group in one cell. A query of QueryKind that names a group
// returns it instead of a State, and sets Answer.More, which releases up to 0.3.0 do not.
type Rates struct {
	// Idle is the time in ms since the last delivery under the group's rate, or -1 if there was none.
	Idle int64
	// Tokens is the number of deliveries that the rate allows now.
	Tokens int64
	// KeysFullIn is the time in ms until the bucket of every message key is full.
	KeysFullIn int64
}

// Encode returns the Answer.Last for r.
func (r *Rates) Encode() string {
	return string(codec.AppendVarint(codec.AppendVarint(codec.AppendVarint(nil, r.Idle), r.Tokens), r.KeysFullIn))
}

// DecodeRates is the inverse of Rates.Encode.
func DecodeRates(text string) (Rates, error) {
	r := codec.Reader{Rest: []byte(text)}
	return Rates{r.Varint(), r.Varint(), r.Varint()}, r.Err()
}
