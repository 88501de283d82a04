package upgrade

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// TestReleasedDesiredStateUpgrades upgrades two cells whose route has the counters of a cell that left it, and a setting that one cell has
// not applied. Release 0.4.0 stores the groups in the route, and later ones in documents of their own.
//
//tier:processes LATEST
func TestReleasedDesiredStateUpgrades(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	forEachRelease(t, releases[3:], testDesiredStateUpgrades)
}

func testDesiredStateUpgrades(t *testing.T, r release) {
	released := options(1, harness.BinaryOfRelease(t, r.version))
	first, second := harness.Start(t, released).Nodes[0], harness.Start(t, released).Nodes[0]
	s := connect(t, first)
	s.cli("cell add " + second.URL())
	s.publish("moved", "early")
	s.drain("moved", "g", nil, "early")
	s.cli("topic move moved 1")
	s.call("POST /v1/topics/moved/purge", "")
	harness.Until(t, time.Minute, "the first cell to leave the route", func() error {
		if r := decode[wire.TopicRoute](t, s.call("GET /v1/topics/moved/route", "")); len(r.Draining) > 0 || r.Changing {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	s.publish("moved", "late")
	if r.level >= feature.Oldest {
		runCellsSideBySide(t, first, second)
	}
	second.Kill()
	awaitCells(t, first, 1).cli("group set moved g --max-deliveries 8")

	for _, finalize := range []bool{true, false} {
		first.Kill()
		second.Kill()
		for _, n := range []*harness.Node{first, second} {
			n.Binary = harness.Binary(t)
			n.Start()
		}
		awaitCells(t, first, 2)
		s = awaitCells(t, second, 2)
		harness.Until(t, 10*time.Second, "the setting and the counters", func() error {
			if g := decode[wire.Group](t, s.call("GET /v1/topics/moved/groups/g?rates=false", "")); g.Settings.MaxDeliveries != 8 || g.Acknowledged != 1 {
				return fmt.Errorf("%+v", g)
			}
			return nil
		})
		if finalize {
			s.cli("cluster finalize")
			s.drain("moved", "finalized", nil, "late")
		}
	}
	s.drain("moved", "g", nil, "late")
}

// runCellsSideBySide gives each of two released cells the binary under test for a while.
func runCellsSideBySide(t *testing.T, first, second *harness.Node) {
	for i, n := range []*harness.Node{second, first} {
		for _, binary := range []string{harness.Binary(t), n.Binary} {
			n.Kill()
			n.Binary = binary
			n.Start()
			for j, s := range []*session{awaitCells(t, first, 2), awaitCells(t, second, 2)} {
				if binary == harness.Binary(t) {
					s.drain("moved", fmt.Sprint("mixed", 2*i+j), nil, "late")
				}
			}
		}
	}
}

// awaitCells waits until a node sees that many cells up.
func awaitCells(t *testing.T, from *harness.Node, count int) *session {
	t.Helper()
	from.WaitReady()
	s := &session{t: t, node: from, http: from.NewClient()}
	t.Cleanup(s.http.Close)
	harness.Until(t, 10*time.Second, fmt.Sprint(count, " cells"), func() error {
		list := decode[wire.Cells](t, s.call("GET /v1/cells", "")).Cells
		if up := slices.DeleteFunc(list, func(c wire.Cell) bool { return !c.Up }); len(up) != count {
			return fmt.Errorf("%+v", up)
		}
		return nil
	})
	return s
}
