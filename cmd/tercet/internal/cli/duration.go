package cli

import (
	"cmp"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

// ParseDuration is time.ParseDuration with an optional leading number of whole days, as in 30d or 1d12h.
func ParseDuration(text string) (time.Duration, error) {
	const day = 24 * time.Hour
	digits, rest, found := strings.Cut(text, "d")
	if !found {
		return time.ParseDuration(text)
	}
	days, err := strconv.ParseUint(digits, 10, 16)
	d, err2 := time.ParseDuration(cmp.Or(rest, "0"))
	if err != nil || err2 != nil || d < 0 || d > math.MaxInt64-time.Duration(days)*day {
		return 0, fmt.Errorf("invalid duration %q", text)
	}
	return time.Duration(days)*day + d, nil
}

// LongDuration is a duration flag that also accepts days.
type LongDuration time.Duration

// String implements pflag.Value.
func (d *LongDuration) String() string {
	if *d == 0 {
		return "0" // pflag then shows no default
	}
	return time.Duration(*d).String()
}

// Set implements pflag.Value.
func (d *LongDuration) Set(text string) error {
	v, err := ParseDuration(text)
	if err == nil {
		*d = LongDuration(v)
	}
	return err
}

// Type implements pflag.Value.
func (*LongDuration) Type() string { return "duration" }
