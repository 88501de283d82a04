package hostsetup

import (
	"fmt"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
)

// The check only binds to these addresses, and sends nothing to them.
func TestRestoreOnAnotherHost(t *testing.T) {
	for _, c := range []struct {
		host   string
		ignore bool
		want   string
	}{
		{"127.0.0.1", false, "silent"},
		{"10.255.254.253", false, "refused"},
		{"100.127.254.253", false, "refused"},
		{"10.255.254.253", true, "named"},
		{"192.0.2.253", false, "named"},
	} {
		got := "silent"
		h, _ := InDirectory(t.TempDir(), func(format string, args ...any) {
			if strings.Contains(fmt.Sprintf(format, args...), c.host) {
				got = "named"
			}
		})
		h.IgnoreAddress = c.ignore
		b := &bundle.Bundle{Node: bundle.Node{ID: "n1", Host: c.host}, Install: &bundle.Install{Restore: &bundle.Restore{}}}
		if err := h.checkRestore(t.Context(), b); strings.Contains(fmt.Sprint(err), "--ignore-address") {
			got = "refused"
		}
		if got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
