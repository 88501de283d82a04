package valkeycopy

import (
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

func TestStreamsWithoutXSETID(t *testing.T) {
	testenv.Integration(t)
	from, to := startValkey(t), startValkey(t, "--rename-command", "XSETID", "hidden")
	fill(from)
	from.run("XADD read 1-1 f v", "XADD read 2-1 f v", "XADD read MAXLEN 2 3-1 f v", "XGROUP CREATE read g 2-1 ENTRIESREAD 2")
	expect(t, copyKeys(t, from, to, Options{}), "copied 17, deleted 0, keys 17, missing 0, different 0, extra 0")
	for key, want := range map[string]string{"events": "4-1 length:3", "trimmed": "9-9 length:0", "empty": "0-0 length:0"} {
		if got := to.do("XINFO", "STREAM", key); !strings.Contains(got, "last-generated-id:"+want) {
			t.Errorf("%s: %s", key, got)
		}
	}
	if got := to.do("XINFO", "GROUPS", "read"); !strings.Contains(got, "lag:1") {
		t.Errorf("a group with one unread entry: %s", got)
	}
}
