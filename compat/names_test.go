package compat

import (
	"strings"
	"testing"

	"tercet.dev/tercet/raft/nodetest"
)

// TestNamesOfOthers: whatever lists or tells names tells a user those of the keys that he may read.
func TestNamesOfOthers(t *testing.T) {
	_, addr := start(t, Options{Backend: nodetest.Start(t, 1)[0], Cluster: true})
	admin, guest := dial(t, addr), dial(t, addr)
	admin.want("ACL SETUSER guest on nopass ~{k}mine +@all", "+OK")
	guest.want("AUTH guest x", "+OK")
	guest.do("HELLO", "3")
	guest.want("CLIENT TRACKING ON BCAST", "+OK")
	admin.want("SET {k}other 1", "+OK")
	admin.want("SET {k}mine 1", "+OK")
	if got := guest.reply(); got != ">2|$10|invalidate|*1|$7|{k}mine" {
		t.Errorf("tracking told %s", got)
	}
	guest.want("CLIENT TRACKING OFF", "+OK")
	slot := strings.TrimPrefix(admin.do("CLUSTER", "KEYSLOT", "k"), ":")
	guest.want("CLUSTER COUNTKEYSINSLOT "+slot, ":1")
	guest.want("CLUSTER GETKEYSINSLOT "+slot+" 10", "*1|$7|{k}mine")
	found := 0
	for range 50 {
		switch got := guest.do("RANDOMKEY"); got {
		case "$7|{k}mine":
			found++
		case "_":
		default:
			t.Errorf("RANDOMKEY: %s", got)
		}
	}
	if found < 40 { // each time it tries 16 times, and every other key is his
		t.Errorf("RANDOMKEY found a key %d times of 50", found)
	}
	guest.want("MULTI", "+OK")
	for range 20 {
		guest.want("RANDOMKEY", "+QUEUED")
	}
	if got := guest.do("EXEC"); strings.Contains(got, "other") {
		t.Errorf("in a transaction: %s", got)
	}
}
