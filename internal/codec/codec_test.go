package codec

import (
	"encoding/binary"
	"errors"
	"math"
	"testing"
)

func TestRoundTrip(t *testing.T) {
	for _, v := range []int64{0, 1, -1, 127, 128, math.MaxInt64, math.MinInt64} {
		b := binary.AppendUvarint(nil, uint64(v))
		if len(b) != UvarintLen(uint64(v)) {
			t.Errorf("UvarintLen(%d) = %d, want %d", uint64(v), UvarintLen(uint64(v)), len(b))
		}
		r := Reader{Rest: AppendBool(AppendBytes(AppendVarint(b, v), "text"), true)}
		if r.Uvarint() != uint64(v) || r.Varint() != v || r.Text() != "text" || !r.Bool() || r.Err() != nil {
			t.Errorf("%d does not survive a round trip", v)
		}
	}
}

func TestMalformed(t *testing.T) {
	for name, c := range map[string]struct {
		input string
		read  func(*Reader)
	}{
		"overlong varint": {"\x80\x00", func(r *Reader) { r.Uvarint() }},
		"cut varint":      {"\x80", func(r *Reader) { r.Uvarint() }},
		"above the limit": {"\x05", func(r *Reader) { r.UpTo(4) }},
		"cut field":       {"\x03ab", func(r *Reader) { r.Bytes() }},
		"cut uint64":      {"1234567", func(r *Reader) { r.Uint64() }},
		"list too long":   {"\x02abc", func(r *Reader) { r.Count(2); r.Take(3) }},
		"bool of 2":       {"\x02", func(r *Reader) { r.Bool() }},
		"unknown flag":    {"\x04", func(r *Reader) { r.Flags(2) }},
		"trailing byte":   {"ab", func(r *Reader) { r.Byte() }},
	} {
		r := Reader{Rest: []byte(c.input)}
		c.read(&r)
		if !errors.Is(r.Err(), ErrMalformed) {
			t.Errorf("%s: got %v", name, r.Err())
		}
	}
}
