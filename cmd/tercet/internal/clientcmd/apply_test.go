package clientcmd

import (
	"strings"
	"testing"
)

// TestManifestOfSeveralDocuments: nothing that stands in a manifest is passed over, which --prune would take for a reason to delete it.
func TestManifestOfSeveralDocuments(t *testing.T) {
	const one = "source: shop\nsubscriptions:\n- {topic: a, consumerGroup: g, url: https://app.example.com}\n"
	for text, want := range map[string]int{one: 1, "---\n" + one: 1, one + "---\n" + one: 0} {
		m, err := readManifest("-", true, strings.NewReader(text), func(string) (string, bool) { return "", false }, nil)
		subs := m.subscriptions
		if len(subs) != want || (err == nil) != (want > 0) {
			t.Errorf("%d subscriptions of %q, %v", len(subs), text, err)
		}
	}
}
