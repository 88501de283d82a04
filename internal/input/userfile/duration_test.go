package userfile

import (
	"testing"
	"time"
)

func TestParseDuration(t *testing.T) {
	for text, want := range map[string]time.Duration{"90s": 90 * time.Second, "0d": 0, "366d": 8784 * time.Hour, "1d12h": 36 * time.Hour} {
		if got, err := ParseDuration(text); err != nil || got != want {
			t.Errorf("%s: %v, %v; want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "d", "-1d", "1.5d", "1d-1h", "1h1d", "1d1", "1day", "65536d", "65535d2562047h"} {
		if got, err := ParseDuration(text); err == nil {
			t.Errorf("%q is read as %v", text, got)
		}
	}
}

func FuzzParseDuration(f *testing.F) {
	f.Add("1d12h")
	f.Add("-5m")
	f.Fuzz(func(t *testing.T, text string) {
		got, err := ParseDuration(text)
		if want, plainErr := time.ParseDuration(text); plainErr == nil {
			if err != nil || got != want {
				t.Errorf("%q: %v, %v; want %v", text, got, err, want)
			}
		} else if got < 0 {
			t.Errorf("%q is read as %v", text, got)
		}
	})
}
