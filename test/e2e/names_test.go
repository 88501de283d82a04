package e2e

import (
	"fmt"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

func TestErrorForALongNameStatesTheLimit(t *testing.T) {
	t.Parallel()
	c := resptest.Dial(t, harness.Start(t, harness.Options{Nodes: 1}).Nodes[0].Valkey)
	do := func(line string) string {
		r, err := c.Do(strings.Fields(strings.ReplaceAll(line, "LONG", strings.Repeat("k", 20<<10)))...)
		if err != nil {
			t.Fatal(err)
		}
		return fmt.Sprintf("%+v", r)
	}
	do("RPUSH list a b c")
	do("XGROUP CREATE s g 0 MKSTREAM")
	do("XADD s * f v")
	for _, line := range []string{"SET LONG v", "MSET k v LONG v", "HSET LONG f v", "RENAME list LONG", "COPY s LONG", "BLMOVE list LONG LEFT LEFT 1",
		"XADD LONG * f v", "XGROUP CREATE s LONG 0", "XREADGROUP GROUP g LONG STREAMS s >",
		"EVAL redis.call('SET',KEYS[1],1) 1 LONG", "EVAL redis.call('XADD',KEYS[1],'*',1,1) 1 LONG"} {
		for _, reply := range []string{do(line), do("MULTI") + do(line) + do("EXEC")} {
			if !strings.Contains(reply, "at most 16384 bytes") {
				t.Errorf("%s: %.300s", line, reply)
			}
		}
	}
}
