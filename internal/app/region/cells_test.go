package region_test

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/internal/app/cell/celltest"
	"tercet.dev/tercet/internal/app/daemon"
	"tercet.dev/tercet/internal/forward"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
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
