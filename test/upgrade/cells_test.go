package upgrade

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// TestReleasedCellsUpgrade upgrades three cells of 0.3.0 one at a time. They have a
// moved topic, a spread one, and a command that waits for a cell which is down. Their tables hold
// the nodes' addresses, so the released binary writes this state in each run.
func TestReleasedCellsUpgrade(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	var cells []*harness.Node
	for range 3 {
		cells = append(cells, harness.Start(t, options(1, harness.BinaryOfRelease(t, "0.3.0"))).Nodes[0])
	}
	sent := map[string][]string{}
	publish := func(s *session, body string) {
		for _, topic := range []string{"moved", "spread"} {
			s.publish(topic, body)
			s.publish(topic, body+" once", "Vqs-Idempotency-Key", body)
			sent[topic] = append(sent[topic], body)
			if !slices.Contains(sent[topic], body+" once") {
				sent[topic] = append(sent[topic], body+" once")
			}
		}
	}
	publishEverywhere := func() {
		for i, n := range cells {
			publish(awaitCells(t, n, 3), fmt.Sprint("through ", i))
		}
	}

	root := connect(t, cells[0])
	publish(root, "before cells")
	for _, line := range []string{
		"group create moved early --max-deliveries 7", "group create spread early --max-deliveries 7",
		"cell add " + cells[1].URL(), "cell add " + cells[2].URL(),
	} {
		root.cli(line)
	}
	createAdmin(root)
	root.cli("topic move moved 1")
	root.cli("topic spread spread")
	publishEverywhere()

	// The group's creation waits for cell 2, which first returns with the new binary.
	cells[2].Kill()
	waiting := awaitCells(t, cells[0], 2).receive("spread", "waiting", 1, nil)
	if len(waiting) != 1 {
		t.Fatalf("the first receive got %d messages", len(waiting))
	}
	restart := func(n *harness.Node) {
		n.Kill()
		n.Binary = harness.Binary(t)
		n.Start()
		n.WaitReady()
	}
	restart(cells[1])
	awaitCells(t, cells[1], 2)
	restart(cells[0])
	restart(cells[2])
	publishEverywhere()
	mixed := awaitCells(t, cells[1], 3)
	mixed.publish("emptied", "purged")
	mixed.cli("topic move emptied 2")
	mixed.call("POST /v1/topics/emptied/purge", "")
	mixed.call("PUT /v1/topics/emptied/groups/g", "{}")
	mixed.publish("emptied", "skipped")
	mixed.call("POST /v1/topics/emptied/groups/g/seek", `{"at":"end"}`)
	mixed.publish("emptied", "kept")
	if got := fmt.Sprint(mixed.consume("emptied", "g", nil), mixed.consume("emptied", "all", nil)); got != "[kept] [skipped kept]" {
		t.Errorf("after a purge and a seek at the old level: %s", got)
	}
	mixed.call("DELETE /v1/topics/emptied", "")
	awaitCells(t, cells[0], 3).cli("cluster finalize")
	for _, n := range cells {
		restart(n)
	}
	publishEverywhere()

	s := awaitCells(t, cells[2], 3)
	publish(s, "before cells") // the first cell still has this idempotency key
	s.ok("release with an old receipt handle", s.http.Extend(t.Context(), "spread", "waiting", waiting[0].Receipt, 0))
	for topic, open := range map[string][]int{"moved": {1}, "spread": {0, 1, 2}} {
		if r := decode[wire.TopicRoute](t, s.call("GET /v1/topics/"+topic+"/route", "")); !slices.Equal(r.Open, open) {
			t.Errorf("%s has the route %+v", topic, r)
		}
		g := decode[wire.Group](t, s.call("GET /v1/topics/"+topic+"/groups/early?rates=false", ""))
		if g.Settings.MaxDeliveries != 7 {
			t.Errorf("%s has the group %+v", topic, g)
		}
		slices.Sort(sent[topic])
		for _, group := range []string{"early", "waiting", "new"} {
			if got := slices.Sorted(slices.Values(s.consume(topic, group, nil))); !slices.Equal(got, sent[topic]) {
				t.Errorf("group %s of %s received %q, want %q", group, topic, got, sent[topic])
			}
		}
	}

	// The released routes have got a desired state.
	harness.Until(t, 10*time.Second, "the deleted topic's route to be freed", func() error {
		if routes := decode[wire.TopicRoutes](t, s.call("GET /v1/routes", "")).Routes; len(routes) != 2 {
			return fmt.Errorf("%+v", routes)
		}
		return nil
	})
	cells[1].Kill()
	awaitCells(t, cells[0], 2).cli("group set moved early --max-deliveries 8")
}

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
	for i, n := range []*harness.Node{second, first} { // side by side, in both orders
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
	second.Kill()
	awaitCells(t, first, 1).cli("group set moved g --max-deliveries 8")

	for _, finalize := range []bool{true, false} {
		for _, n := range []*harness.Node{first, second} {
			n.Kill()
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
			a := s.http.Do(t.Context(), "PATCH", "/v1/topics/moved/groups/g", nil, strings.NewReader(`{"parkedUndeliveredBytesMax":4096}`))
			if strings.Contains(string(a.Body), "feature level") != (r.level < feature.Level7) {
				t.Errorf("a setting of level 7 at level %d: %v", r.level, a)
			}
			s.cli("cluster finalize")
			s.drain("moved", "finalized", nil, "late")
		}
	}
	s.drain("moved", "g", nil, "late")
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
