package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// level4Cells is the only release whose routes have no desired state.
var level4Cells = releases[2]

// storedCells is what its cells in cellsFile have acknowledged.
type storedCells struct {
	// Sent has the bodies of each topic.
	Sent map[string][]string
	// Receipt is of a lease in the group "waiting" of the topic "spread".
	Receipt string
}

// newCells makes three cells of one node each, with their data below dir, and does not start them.
//
// Cells find each other by their stored peer addresses, so those are fixed.
func newCells(t *testing.T, binary, dir string) (cells []*harness.Node) {
	peers := reservePeers(t, 9871)
	for i := range 3 {
		n := harness.New(t, options(1, binary)).Nodes[0]
		n.Data, n.Peer = filepath.Join(dir, fmt.Sprint("cell", i)), peers[i]
		cells = append(cells, n)
	}
	return cells
}

// publishTwice publishes one message without an idempotency key, and one with it.
func (c *storedCells) publishTwice(s *session, body string) {
	for _, topic := range []string{"moved", "spread"} {
		s.publish(topic, body)
		s.publish(topic, body+" once", "Vqs-Idempotency-Key", body)
		c.Sent[topic] = append(c.Sent[topic], body)
		if !slices.Contains(c.Sent[topic], body+" once") {
			c.Sent[topic] = append(c.Sent[topic], body+" once")
		}
	}
}

func (c *storedCells) publishEverywhere(t *testing.T, cells []*harness.Node) {
	for i, n := range cells {
		c.publishTwice(awaitCells(t, n, len(cells)), fmt.Sprint("through ", i))
	}
}

// TestWriteCells is the generator of cellsFile.
func TestWriteCells(t *testing.T) {
	needsWrite(t)
	dir, stored := t.TempDir(), storedCells{Sent: map[string][]string{}}
	cells := newCells(t, harness.BinaryOfRelease(t, level4Cells.version), dir)
	for _, n := range cells {
		if err := os.Mkdir(n.Data, 0o700); err != nil {
			t.Fatal(err)
		}
		n.Start()
		n.WaitReady()
	}
	root := connect(t, cells[0])
	stored.publishTwice(root, "before cells")
	for _, line := range []string{
		"group create moved early --max-deliveries 7", "group create spread early --max-deliveries 7",
		"topic set moved --depth-max 500", "topic create purged", "topic create deleted",
		"cell add " + cells[1].URL(), "cell add " + cells[2].URL(),
	} {
		root.cli(line)
	}
	createAdmin(root)
	for _, line := range []string{"topic move moved 1", "topic spread spread", "topic move purged 2", "topic move deleted 1"} {
		root.cli(line)
	}
	root.call("DELETE /v1/topics/deleted", "")
	root.publish("purged", "kept")
	stored.publishEverywhere(t, cells)

	// A purge and a group's creation wait in their routes for cell 2.
	// The purge is recorded only while that cell seems to be up.
	cells[2].Pause()
	if a := root.http.Do(t.Context(), "POST", "/v1/topics/purged/purge", nil, nil); a.Outcome != harness.Unknown {
		t.Fatalf("the purge does not wait: %v", a)
	}
	cells[2].Kill()
	stored.Receipt = awaitCells(t, cells[0], 2).receive("spread", "waiting", 1, nil)[0].Receipt
	cells[0].Kill()
	cells[1].Kill()
	for _, n := range cells {
		removeSpareSegments(t, n.Data)
	}
	pack(t, level4Cells.file(cellsFile), dir, stored)
}

// TestReleasedCellsOpen starts the binary under test on the directories of three cells. They have a moved topic, a spread
// one, a deleted one, and commands that wait for a cell.
func TestReleasedCellsOpen(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	stored := unpack[storedCells](t, level4Cells.file(cellsFile), dir)
	cells := newCells(t, harness.Binary(t), dir)
	for _, n := range cells {
		n.Start()
	}
	root := awaitCells(t, cells[0], 3)
	// Only a route with a desired state can be freed.
	harness.Until(t, 20*time.Second, "the deleted topic's route to be freed", func() error {
		if routes := decode[wire.TopicRoutes](t, root.call("GET /v1/routes", "")).Routes; len(routes) != 3 {
			return fmt.Errorf("%+v", routes)
		}
		return nil
	})

	s := awaitCells(t, cells[2], 3)
	stored.publishEverywhere(t, cells)
	stored.publishTwice(s, "before cells") // the first cell still has this idempotency key
	s.ok("release with an old receipt handle", s.http.Extend(t.Context(), "spread", "waiting", stored.Receipt, 0))
	for topic, open := range map[string][]int{"moved": {1}, "spread": {0, 1, 2}} {
		if r := decode[wire.TopicRoute](t, s.call("GET /v1/topics/"+topic+"/route", "")); !slices.Equal(r.Open, open) {
			t.Errorf("%s has the route %+v", topic, r)
		}
		g := decode[wire.Group](t, s.call("GET /v1/topics/"+topic+"/groups/early?rates=false", ""))
		if g.Settings.MaxDeliveries != 7 {
			t.Errorf("%s has the group %+v", topic, g)
		}
		slices.Sort(stored.Sent[topic])
		for _, group := range []string{"early", "waiting", "new"} {
			if got := slices.Sorted(slices.Values(s.consume(topic, group, nil))); !slices.Equal(got, stored.Sent[topic]) {
				t.Errorf("group %s of %s received %q, want %q", group, topic, got, stored.Sent[topic])
			}
		}
	}
	s.drain("purged", "g", nil, "kept") // a late purge could reach newer messages, so it is dropped

	// The root has imported the settings, so it can change them without the topic's cell.
	cells[1].Kill()
	awaitCells(t, cells[0], 2).cli("group set moved early --max-deliveries 8")
	cells[1].Start()
	s = awaitCells(t, cells[1], 3)
	harness.Until(t, 10*time.Second, "the setting to reach the cell", func() error {
		g := decode[wire.Group](t, s.call("GET /v1/topics/moved/groups/early?rates=false", ""))
		topic := decode[wire.Topic](t, s.call("GET /v1/topics/moved", ""))
		if g.Settings.MaxDeliveries != 8 || topic.Settings.DepthMax != 500 {
			return fmt.Errorf("%+v, %+v", g, topic)
		}
		return nil
	})
}
