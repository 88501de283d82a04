package cli

import (
	"time"

	"tercet.dev/tercet/internal/input/userfile"
)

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
	v, err := userfile.ParseDuration(text)
	if err == nil {
		*d = LongDuration(v)
	}
	return err
}

// Type implements pflag.Value.
func (*LongDuration) Type() string { return "duration" }
