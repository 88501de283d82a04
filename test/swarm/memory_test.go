package swarm

import (
	"context"
	"strings"

	"github.com/valkey-io/valkey-go"
)

// memoryLimit is the limit of each node in a scenario with the action oversize.
const memoryLimit = 512 << 20

// oversized holds scripts that are within the limits of scripts, but not within memoryLimit.
var oversized = map[string]string{
	"rows":    "local v = ('v'):rep(1e6) for i = 1, 600 do redis.call('RPUSH', KEYS[1], v) end",
	"entries": "local v = ('v'):rep(1e6) for i = 1, 600 do redis.call('XADD', KEYS[1], '*', 'f', v) end",
	"heap":    "return #('v'):rep(6e8)",
}

// oversize sends a script that no node has the memory for. It must fail, and get no node killed.
func (a *app) oversize(x args) {
	if !a.w.limited {
		return
	}
	a.withValkey(func(s session) {
		ctx, cancel := context.WithTimeout(a.w.Context(), requestTimeout)
		defer cancel()
		var err error
		eval := s.B().Arbitrary("EVAL", oversized[x["by"]], "1", a.topic+"-oversize").Build()
		a.unlocked(func() { err = s.Do(ctx, eval).Error() })
		a.w.Logf("  %s: oversize: %v", a.topic, err)
		if _, replied := valkey.IsValkeyErr(err); err == nil || valkey.IsValkeyNil(err) ||
			replied && !strings.HasPrefix(err.Error(), "OOM") && !refusal.MatchString(err.Error()) && !strings.Contains(err.Error(), "outcome unknown") {
			a.violate("valkey-eval", "an oversized script got %v", err)
		}
	})
}
