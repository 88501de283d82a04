//go:build integration

package frameworks

import (
	"path/filepath"
	"strings"
	"testing"
)

func TestCentrifugeKeepsItsSubscribers(t *testing.T) {
	t.Parallel()
	driver := filepath.Join(t.TempDir(), "centrifuge")
	output(t, nil, "go", "build", "-C", "centrifuge", "-o", driver, ".")
	leader, follower := addresses(t)
	if got := output(t, nil, driver, leader, follower, follower); !strings.Contains(got, "each subscriber got 1200") {
		t.Error(got)
	}
}
