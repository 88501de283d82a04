package network

import (
	"strings"
	"testing"

	"tercet.dev/tercet/server/wire"
)

func TestPhasesAndNeeds(t *testing.T) {
	active := &Member{State: wire.CellActive, ClusterID: "own", Former: []string{"former"}}
	in := func(state string) *Member { return &Member{State: state, ClusterID: "own"} }
	// The columns are these needs. Each is refused (-), allowed at once (+), or allowed once the node has
	// contacted the others (c), has caught up (u), has reloaded (r) or has a quorum (q).
	needs := []Need{Serve, Push, Authenticate, UseOwnCell, UseOtherCell, ChangeShared, ConfirmCopy, Forward}
	letters := map[condition]string{0: "+", contacted: "c", contacted | caughtUp: "cu", reloaded: "r", quorum: "q"}
	if len(needs) != len(rules) {
		t.Fatal("a need has no column")
	}
	for _, row := range []struct {
		needs string
		phase Phase
		view  View
	}{
		{"+  +  +  +  +  +  r  q", Unknown, View{}},
		{"+  +  +  +  +  +  r  q", Single, View{Loaded: true}},
		{"-  -  +  +  -  +  r  q", Awaiting, View{await: true}},
		{"-  -  +  +  -  +  r  q", Awaiting, View{await: true, Loaded: true}},
		{"-  -  -  +  -  -  r  q", Unidentified, View{record: active}},
		{"-  -  +  +  -  +  r  q", DetachedCell, View{Self: 1, record: active, clusterID: "restored"}},
		{"-  -  +  +  -  +  r  q", DetachedCell, View{Self: 1, record: active, clusterID: "restored", retiredID: "own"}},
		{"-  -  +  +  -  -  r  q", DetachedRoot, View{record: in(wire.CellJoining), clusterID: "restored"}},
		{"-  -  cu +  -  +  r  q", JoiningCell, View{Self: 1, record: in(wire.CellJoining), clusterID: "own"}},
		{"-  -  cu +  -  -  r  q", JoiningRoot, View{record: in(wire.CellJoining), clusterID: "own"}},
		{"c  cu cu +  +  +  r  q", Active, View{record: active, clusterID: "own"}},
		{"c  cu cu +  +  +  r  q", Active, View{Self: 1, record: in(wire.CellDraining), clusterID: "own", await: true}},
		{"-  -  +  -  -  +  r  q", Retired, View{record: active, clusterID: "former"}},
		{"-  -  +  -  -  +  r  q", Retired, View{Self: 1, record: active, clusterID: "own", retiredID: "own"}},
		{"-  -  +  -  -  +  r  q", Retired, View{Self: 1, record: in(Removed), clusterID: "own"}},
	} {
		v := &row.view
		v.Phase = v.phase()
		if v.Phase != row.phase {
			t.Errorf("%+v: want phase %d", v, row.phase)
		}
		for i, want := range strings.Fields(row.needs) {
			got := letters[v.Phase.waitsFor(needs[i])]
			if v.refusal(needs[i]) != nil {
				got = "-"
			}
			if got != want {
				t.Errorf("phase %d, need %d: got %s, want %s", row.phase, needs[i], got, want)
			}
		}
	}
}
