package compat

import (
	"errors"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
)

func TestPassThroughCommandsOnAllKeysCoverAllSlotsOrFail(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	shards := redistest.Cluster(t, 2, "--cluster-require-full-coverage", "no")
	_, addr := startBeside(t, shards[0])
	c := patient(t, addr)
	keys, _ := spread(t, shards)
	for _, k := range keys {
		c.want("SET "+k+" v", "+OK")
	}
	refused := func(args ...string) {
		t.Helper()
		if got := c.do(args...); !strings.Contains(got, "slot") {
			t.Errorf("%v: %s", args, got)
		}
	}
	// Move the key of the second shard to the one that has been scanned.
	page := strings.Split(c.do("SCAN", "0"), "|")
	cursor, unseen := page[2], keys[0]
	if page[len(page)-1] == unseen {
		unseen = keys[1]
	}
	migration := redistest.Migrate(shards.Owner(unseen))
	migration.Move(1)
	refused("SCAN", cursor)
	refused("KEYS", "*")
	migration.Finish()
	refused("SCAN", cursor)
	c.do("HELLO", "3")
	testenv.Until(t, "the new slot map", func() error {
		if got := c.do("DBSIZE"); got != ":2" {
			return errors.New(got)
		}
		return nil
	})
	refused("SCAN", cursor)

	shards[0].Do("CLUSTER", "DELSLOTS", "0")
	refused("DBSIZE")
	refused("FLUSHALL")
}
