package userfile

import (
	"cmp"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v4"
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

const wantSeconds = "a whole number of seconds, or a duration such as 90s, 15m, 12h or 7d"

// durationToSeconds rewrites a duration as its number of seconds. It leaves any other value as it is.
func durationToSeconds(node *yaml.Node) {
	if d, err := ParseDuration(Trim(node.Value)); err == nil && node.Kind == yaml.ScalarNode && d%time.Second == 0 {
		node.Tag, node.Style, node.Value = "!!int", 0, strconv.FormatInt(int64(d/time.Second), 10)
	}
}
