package kv

import (
	"testing"

	"tercet.dev/tercet/engine/feature"
)

// Releases at level 7 log such a SET, so it must stay without effect there.
func TestSetIfNotEqualNeedsLevelEight(t *testing.T) {
	for level, want := range map[uint32]string{feature.Level7: errSyntax, feature.Level8: "OK"} {
		m := newMemory(t)
		m.Level = level
		if got := m.do("set", "k", "v", "ifne", "x"); string(got.Bytes) != want {
			t.Errorf("level %d: %s, want %s", level, got.Bytes, want)
		}
	}
}
