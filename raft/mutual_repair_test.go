package raft

import (
	"path/filepath"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

// n1 is down, n2's store does not open, and only n2's packs have a payload that n3 has lost.
func TestDamagedStoreAndDamagedPackRepairEachOther(t *testing.T) {
	testenv.Integration(t)
	c := newScrubbed(t, true)
	c.discardLogs()
	c.agree()
	c.checkpoint()
	for _, name := range founders {
		c.stop(name)
	}
	tables, _ := filepath.Glob(filepath.Join(c.dirs["n2"], tableFiles))
	for _, table := range tables {
		if err := damages["truncate"](table, nil, 10); err != nil {
			t.Fatal(err)
		}
	}
	c.damage("n3", 1, "flip")
	c.start("n2", "n3")
	for _, name := range []string{"n2", "n3"} {
		c.makeLeader(name)
		c.readAll()
	}
}
