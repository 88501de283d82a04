package keyless

import (
	"testing"

	"tercet.dev/tercet/compat/internal/lua/script"
)

func TestOnlyRepeatableRunsAreRemembered(t *testing.T) {
	for _, c := range []struct {
		source string
		args   [][]byte
		// What two calls lead to.
		longRuns, lines int
		answered        bool
	}{
		{"return 1", nil, 1, 0, true},
		{"return ARGV[1]", [][]byte{{'a'}}, 2, 0, true},
		{"return math.random(9)", nil, 2, 0, true},
		{"return os.clock()", nil, 2, 0, true},
		{"redis.log(1,'a')", nil, 2, 2, true},
		{"redis.log(1,'a') pcall(redis.call,'ping')", nil, 1, 0, false},
		{"pcall(redis.acl_check_cmd,'ping')", nil, 1, 0, false},
	} {
		s, err := script.Compile([]byte("for i=1,1e5 do end " + c.source))
		if err != nil {
			t.Fatal(err)
		}
		var h History
		longRuns, lines := 0, 0
		r := NewRunner(func(int, string) { lines++ })
		for range 2 {
			if _, ok := r.Run(t.Context(), s, &h, c.args, func() { longRuns++ }); ok != c.answered {
				t.Errorf("%s: answered is %v", c.source, ok)
			}
		}
		if longRuns != c.longRuns || lines != c.lines {
			t.Errorf("%s: %d long runs and %d lines, want %d and %d", c.source, longRuns, lines, c.longRuns, c.lines)
		}
	}
}
