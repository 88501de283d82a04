package doctor

import (
	"fmt"
	"strings"
	"testing"
)

func TestFullDiskNamesTheTransferThatPinsIt(t *testing.T) {
	f := facts(t, "tercet_disk_free_bytes 5e10", `tercet_disk_free_bytes 1e8
tercet_transfer_idle_seconds{transfer="snapshot for n3",files="pinned"} 12`)
	got := fmt.Sprint(Diagnose(f))
	if !strings.Contains(got, "snapshot for n3 has made no progress for 12s") || strings.Contains(got, "purge") {
		t.Error(got)
	}
}
