package region_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server/celltest"
	"tercet.dev/tercet/server/daemon"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/region"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/forward"
)

// homeOfCells starts iad1 as two cells, and returns a site for requests to the first.
func homeOfCells(t *testing.T) (*site, []*celltest.Cell) {
	home, away := newSite(t, "iad1"), newSite(t, "cle1")
	cells := celltest.Start(t, 2, func(c *daemon.Config) {
		c.Region, c.Failover.URLs = "iad1", []string{"cle1=" + away.url()}
	})
	home.cfg = cells[0].Config
	return home, cells
}

func (s *site) move(topic string, cell int) {
	s.t.Helper()
	s.manage("PUT", "/v1/topics/"+topic, "{}")
	s.manage("POST", "/v1/topics/"+topic+"/move", fmt.Sprintf(`{"cell":%d}`, cell))
}

// relocate sends what a neighbour would for a deferred message.
func (s *site) relocate(topic, origin, body string) response {
	s.t.Helper()
	return s.send("", topic, body, forward.HeaderRelocation, "true", forward.HeaderAge, "0",
		forward.HeaderCaller, "-", forward.HeaderOrigin, origin, wire.HeaderIdempotencyKey, "k")
}

func TestRelocationIsStoredOnceAcrossCells(t *testing.T) {
	t.Parallel()
	home, cells := homeOfCells(t)
	purge := func(topic string) { home.manage("POST", "/v1/topics/"+topic+"/purge", "") }
	remove := func(topic string) { home.manage("DELETE", "/v1/topics/"+topic, "") }
	for _, c := range []struct {
		topic, body string
		from        int
		change      func(topic string)
	}{
		{"purged-first", "a", 0, func(topic string) { purge(topic); home.move(topic, 1) }},
		{"moved-first", "a", 1, func(topic string) { home.move(topic, 0); purge(topic) }},
		{"deleted", "a", 1, remove},
		{"large", strings.Repeat("a", limits.MessageBytesMax+1), 1, remove},
	} {
		if c.from != 0 {
			home.move(c.topic, c.from)
		}
		home.relocate(c.topic, "p-0", c.body).want(http.StatusCreated, "")
		c.change(c.topic)
		home.relocate(c.topic, "p-0", c.body).want(http.StatusCreated, "")
		home.relocate(c.topic, "q-0", "new").want(http.StatusCreated, "")
		if got := home.receive(c.topic, "g"); len(got) != 1 || string(got[0].Body) != "new" {
			t.Errorf("%s has %d messages, and not just the new one", c.topic, len(got))
		}
	}

	home.move("never-purged", 1)
	home.move("never-purged", 0)
	celltest.Await(t, func() error {
		r, err := cells[0].Route(t.Context(), "never-purged")
		if len(r.Draining) > 0 {
			return fmt.Errorf("the cells %v are draining", r.Draining)
		}
		return err
	})
	remove("purged-first")
	cells[1].Stop()
	celltest.AwaitUp(t, cells[:1], 1)
	home.relocate("deleted", "p-0", "a").want(http.StatusTooManyRequests, "may have stored")
	home.relocate("never-moved", "p-0", "a").want(http.StatusCreated, "")
	home.relocate("never-purged", "p-0", "a").want(http.StatusCreated, "")

	cells[1].Start()
	celltest.AwaitUp(t, cells, 2)
	remove("moved-first")
	remove("never-purged")
	home.do("", "POST", "/v1/cells/1/remove", nil).want(http.StatusPreconditionFailed, "other regions' messages")
	cells[1].Stop()
	home.do("", "POST", "/v1/cells/1/remove", nil).want(http.StatusPreconditionFailed, "--force")
	cells[1].Start()
	celltest.AwaitUp(t, cells, 2)
	home.manage("POST", "/v1/clock/advance", `{"seconds":90000,"waitSeconds":0}`)
	home.manage("POST", "/v1/cells/1/remove", "")
}

func TestRepeatedForwardIsStoredOnceAcrossCells(t *testing.T) {
	t.Parallel()
	home, _ := homeOfCells(t)
	home.move("t", 1)
	var lose atomic.Int32
	away := newSite(t, "cle1")
	for range 2 {
		proxy := losingProxy(home, &lose, func(home *site) { home.manage("DELETE", "/v1/topics/t", "") })
		away.cfg.Failover.URLs = append(away.cfg.Failover.URLs, "iad1="+proxy)
	}
	away.start()
	defer away.stop()
	away.awaitState(wire.NeighbourUp)
	lose.Store(1)
	away.batch("t", "", "a", "", "b").want(http.StatusOK, "")
	away.awaitRelocation(0)
	home.wantBodies("t", "")
}

// forwarded sends what a neighbour would for a publish while the home is up.
func (s *site) forwarded(topic string, headers ...string) response {
	s.t.Helper()
	return s.send("", topic, "a", append(headers, forward.HeaderCaller, "-", forward.HeaderPublishID, "p")...)
}

func TestRepeatedHoldNamesNoOriginalAcrossCells(t *testing.T) {
	t.Parallel()
	home, _ := homeOfCells(t)
	home.move("t", 1)
	hold := func() wire.Hold {
		r := home.forwarded("t", "Vqs-Hold-Consumer-Group", "g", forward.HeaderRetry, "true")
		return decode[wire.SentHeld](r.want(http.StatusCreated, "")).Hold
	}
	if first, second := hold(), hold(); first.Status != "held" || second.OriginalMessageID == "" {
		t.Errorf("before the deletion: %+v, then %+v", first, second)
	}
	home.manage("DELETE", "/v1/topics/t", "")
	if h := hold(); h.Status != "duplicate" || h.OriginalMessageID != "" {
		t.Errorf("after the deletion: %+v", h)
	}
}

func TestFullRelocationIsStoredOnceAcrossCells(t *testing.T) {
	t.Parallel()
	home, _ := homeOfCells(t)
	relocate := func(first int) {
		var body []byte
		for i := first; i < first+forward.BatchMax; i++ {
			head := fmt.Appendf(nil, "%s: 0\r\n%s: -\r\n%s: p-%d\r\n%s: %0200[4]d\r\n",
				forward.HeaderAge, forward.HeaderCaller, forward.HeaderOrigin, i, wire.HeaderIdempotencyKey)
			body = wire.AppendFrame(body, head, fmt.Append(nil, i))
		}
		home.send("", "t/batch", string(body), "Content-Type", wire.MediaBatch, forward.HeaderRelocation, "true").
			want(http.StatusOK, "")
	}
	home.move("t", 1)
	home.manage("POST", "/v1/topics/t/spread", "")
	relocate(0)
	home.manage("DELETE", "/v1/topics/t", "")
	relocate(1)
	home.wantBodies("t", fmt.Sprint(forward.BatchMax))
}

func TestStoppedCellNeedsForceOnlyAfterAnotherRegionsMessage(t *testing.T) {
	t.Parallel()
	for _, regional := range []bool{false, true} {
		home, cells := homeOfCells(t)
		home.move("t", 1)
		home.send("", "t", "a").want(http.StatusCreated, "")
		remove := "/v1/cells/1/remove"
		if regional {
			second := newSite(t, "iad1")
			second.cfg = cells[1].Config
			cells[0].Stop()
			second.forwarded("t").want(http.StatusCreated, "")
			cells[0].Start()
			celltest.AwaitUp(t, cells, 2)
			celltest.Await(t, func() error {
				d, err := documents.Read(cells[0].Raft().StaleQuery, network.CellsTable, network.InstallationKey)
				var i network.Installation
				if err != nil || json.Unmarshal(d[0].Value, &i) != nil || !i.Regional {
					return fmt.Errorf("the first cell has not recorded the message: %w", err)
				}
				return nil
			})
		}
		home.manage("DELETE", "/v1/topics/t", "")
		cells[1].Stop()
		celltest.AwaitUp(t, cells[:1], 1)
		if regional {
			home.do("", "POST", remove, nil).want(http.StatusPreconditionFailed, "may hold")
			remove += "?force=true"
		}
		home.manage("POST", remove, "")
	}
}

func TestRelocationWaitsForACellAfterItsSealIsEvicted(t *testing.T) {
	t.Parallel()
	home, cells := homeOfCells(t)
	root := cells[0].Raft()
	absent := func(table string) error {
		found, err := documents.Read(root.StaleQuery, table, "t")
		if len(found) > 0 {
			return fmt.Errorf("table %q has the topic", table)
		}
		return err
	}
	home.move("t", 1)
	home.relocate("t", "p-0", "a").want(http.StatusCreated, "")
	home.manage("DELETE", "/v1/topics/t", "")
	celltest.Await(t, func() error { return absent(network.RoutesTable) })
	cells[1].Stop()

	var deletions errgroup.Group
	deletions.SetLimit(1000)
	plan := (&seal.Plan{Mode: seal.Open}).Encode()
	for i := range limits.SealsMax {
		deletions.Go(func() error {
			c := seal.Command{Op: seal.Converge, Topic: fmt.Sprint("deleted", i), Epoch: 1, Number: 1, Inner: plan}
			_, err := root.Propose(t.Context(), raft.Proposal{Command: c.Encode()})
			return err
		})
	}
	if err := cmp.Or(deletions.Wait(), absent(seal.Table)); err != nil {
		t.Fatal(err)
	}
	cells[0].Stop() // so that its view has no route either
	cells[0].Start()
	home.relocate("t", "p-0", "a").want(http.StatusTooManyRequests, "may have stored")
	cells[1].Start()
	celltest.AwaitUp(t, cells, 2)
	home.relocate("t", "p-0", "a").want(http.StatusCreated, "")
	home.wantBodies("t", "")
}

func TestOnlyMessagesThatWereSentWaitForOtherCells(t *testing.T) {
	t.Parallel()
	home, cells := homeOfCells(t)
	home.send("", "draining", "keeps cell 0 in the route", wire.HeaderIdempotencyKey, "k").want(http.StatusCreated, "")
	home.move("draining", 1)
	home.move("t", 1)
	home.manage("POST", "/v1/topics/t/purge", "")
	second, away := newSite(t, "iad1"), newSite(t, "cle1")
	second.cfg = cells[1].Config
	second.manage("PUT", "/v1/topics/t/groups/check", "{}")
	var lose atomic.Int32
	away.cfg.Failover.URLs = []string{"iad1=" + losingProxy(second, &lose, func(*site) {})}
	away.start()
	defer away.stop()
	away.awaitState(wire.NeighbourUp)
	deferOne := func(body string, topics ...string) {
		cells[1].Stop()
		away.awaitState(wire.NeighbourDown)
		for _, topic := range topics {
			away.send("", topic, body).want(http.StatusAccepted, "deferred")
		}
	}
	cells[0].Stop()
	deferOne("a", "t", "draining")
	away.stop()
	away.start()
	cells[1].Start()
	away.awaitRelocation(0)
	second.wantBodies("t", "a")

	lose.Store(1)
	deferOne("b", "t")
	cells[1].Start()
	waits := func(n wire.Neighbour) bool { return strings.Contains(n.RelocationError, "may have stored") }
	away.await("the retry to wait", waits)
	away.stop()
	away.start()
	away.await("the next leader to wait", waits)
	cells[0].Start()
	away.awaitRelocation(0)
	second.wantBodies("t", "b")
}

func awaitDocument(t *testing.T, node *raft.Node, table, key string) {
	t.Helper()
	celltest.Await(t, func() error {
		if d, err := documents.Read(node.StaleQuery, table, key); len(d) == 0 {
			return fmt.Errorf("table %s lacks %s: %w", table, key, err)
		}
		return nil
	})
}

func TestPolicyOnlyAdvancesWhileTheFirstCellIsDown(t *testing.T) {
	t.Parallel()
	cells := celltest.Start(t, 3, func(c *daemon.Config) { c.Region = "iad1" })
	home, away := newSite(t, "iad1"), newSite(t, "cle1")
	home.cfg = cells[0].Config
	for _, c := range cells {
		away.cfg.Failover.URLs = append(away.cfg.Failover.URLs, "iad1="+c.URL)
	}
	away.start()
	away.awaitState(wire.NeighbourUp)
	away.stop()
	cells[2].Stop()
	home.manage("PUT", "/v1/topics/private/residency", `{"residency":"strict"}`)
	awaitDocument(t, cells[1].Raft(), region.ResidencyTable, "private")
	cells[0].Stop()
	away.start()
	awaitDocument(t, away.node.Raft, "region-iad1", "topic/private")

	cells[1].Stop()
	away.awaitState(wire.NeighbourDown)
	cells[2].Start()
	away.awaitState(wire.NeighbourUp)
	away.do("", "POST", "/v1/regions/iad1/refresh", nil).want(http.StatusServiceUnavailable, "")
	away.send("", "private", "no").want(http.StatusTooManyRequests, "strict residency")
}
