package settings

import "testing"

func TestRate(t *testing.T) {
	for text, want := range map[string]string{
		"100/s": "100/s", "10/m": "10/m", "5/h": "5/h", "1/d": "1/d", "120/m": "2/s", "90/m": "90/m", "48/d": "2/h", "1000000/s": "1000000/s",
		"10/min": "10/m", "100/10s": "10/s", "1/2s": "30/m", "5 / hour": "5/h", "900/15 minutes": "1/s",
	} {
		if n, err := parseRate(text); err != nil || formatRate(n) != want {
			t.Errorf("%s parses as %d, %v; want %s", text, n, err, want)
		}
	}
	for _, text := range []string{"100", "/s", "0/s", "-1/s", "+1/s", "1.5/s", "1e3/s", "1/w", "1/7s", "1/2d", "1/0s", "1/ms", "1/M", "1/s/s", "1000001/s", "213503982334602/s"} {
		if n, err := parseRate(text); err == nil {
			t.Errorf("%s parses as %d", text, n)
		}
	}
}

// FuzzRate checks that whatever parses is in range and survives formatting.
func FuzzRate(f *testing.F) {
	for _, text := range []string{"100/s", "007/m", "86400000000/d", "18446744073709551616/h", "/", "100/10 sec"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		n, err := parseRate(text)
		if err != nil {
			return
		}
		if again, err := parseRate(formatRate(n)); err != nil || again != n || n == 0 || Groups.Find("rate").Check(Value{N: n}) != nil {
			t.Errorf("%q parses as %d, and its format %q as %d, %v", text, n, formatRate(n), again, err)
		}
	})
}
