package fanout

import (
	"testing"
	"time"

	"tercet.dev/tercet/raft/internal/peer"
)

func TestDetector(t *testing.T) {
	up := func(id peer.ID, connected ...peer.ID) Peer { return Peer{ID: id, Reports: true, Connected: connected} }
	silent := func(id peer.ID) Peer { return Peer{ID: id, Silent: true} }
	killed := func(id peer.ID) Peer { return Peer{ID: id, Silent: true, Refusing: true} }
	type phase struct {
		seconds int
		peers   []Peer
	}
	healthy := phase{1, []Peer{up("b", "a", "c"), up("c", "a", "b")}}
	apart := phase{4, []Peer{up("b", "a", "c"), silent("c")}}
	for name, test := range map[string]struct {
		phases  []phase
		reports int
	}{
		"single node":         {[]phase{{20, nil}}, 0},
		"starts alone":        {[]phase{{20, []Peer{silent("b"), silent("c")}}}, 0},
		"both others killed":  {[]phase{healthy, {20, []Peer{killed("b"), killed("c")}}}, 0},
		"a host dies":         {[]phase{healthy, {4, []Peer{up("b", "a", "c"), silent("c")}}, {20, []Peer{up("b", "a"), silent("c")}}}, 0},
		"an older release":    {[]phase{{20, []Peer{{ID: "b"}, {ID: "c"}}}}, 0},
		"cut off twice":       {[]phase{healthy, {20, []Peer{silent("b"), silent("c")}}, healthy, {20, []Peer{killed("b"), silent("c")}}}, 2},
		"cut off from one":    {[]phase{healthy, {12, []Peer{up("b", "a", "c"), silent("c")}}}, 2},
		"two short gaps":      {[]phase{apart, healthy, apart}, 0},
		"a stale report":      {[]phase{healthy, {12, []Peer{{ID: "b", Connected: []peer.ID{"c"}}, silent("c")}}}, 0},
		"rejected by one":     {[]phase{healthy, {6, []Peer{up("b", "a", "c"), killed("c")}}}, 1},
		"one cannot dial out": {[]phase{healthy, {6, []Peer{up("b", "a", "c"), up("c", "b")}}}, 1},
	} {
		d, now, reports := Detector{Self: "a"}, time.Unix(1, 0), 0
		for _, p := range test.phases {
			for range p.seconds {
				now = now.Add(time.Second)
				if d.CutOff(now, p.peers) {
					reports++
				}
			}
		}
		if reports != test.reports {
			t.Errorf("%s: %d reports, want %d", name, reports, test.reports)
		}
	}
}
