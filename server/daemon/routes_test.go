package daemon

import (
	"testing"

	"tercet.dev/tercet/server/internal/schedule"
)

func TestEveryExtensionRouteSaysWhetherItNeedsTheLeader(t *testing.T) {
	c := Defaults()
	c.NodeID, c.Data, c.VirtualClock, c.WALSegmentSize = "n1", t.TempDir(), true, 8<<20
	c.HTTP, c.Valkey.Addr, c.Peer = "127.0.0.1:0", "127.0.0.1:0", "127.0.0.1:0"
	n, err := Start(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	for _, e := range n.extensions(new(schedule.Scheduler)) {
		for _, r := range e.Routes {
			if r.Needs == 0 {
				t.Errorf("%s %s lacks the column Needs", r.Method, r.Pattern)
			}
		}
	}
}
