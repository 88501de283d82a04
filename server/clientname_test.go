package server

import (
	"strings"
	"testing"

	"tercet.dev/tercet/internal/limits"
)

func TestWorkerName(t *testing.T) {
	longest := strings.Repeat("w", workerBytesMax)
	for _, invalid := range [][]string{nil, {""}, {"a b"}, {"a)"}, {"höst/1"}, {"\xff"}, {longest + "w"}, {"a/1", "b/2"}} {
		if got := withWorker("shop", invalid); got != "shop" {
			t.Errorf("%q: %q", invalid, got)
		}
	}
	got := withWorker(strings.Repeat("t", 300), []string{longest})
	if len(got) != limits.NameBytesMax || !strings.HasSuffix(got, "t ("+longest+")") {
		t.Errorf("with a long token name: %q", got)
	}
}
