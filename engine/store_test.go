package engine

import "testing"

// TestStoreFormat fails if a Pebble upgrade changes the format of new stores: released nodes could not install their snapshots.
func TestStoreFormat(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	const released = 24
	if got := l.e.shard.Store.DB.FormatMajorVersion(); got != released {
		t.Fatalf("the store has Pebble format %d, released nodes have %d", got, released)
	}
}
