package cell_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"

	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/celltest"
	"tercet.dev/tercet/server/wire"
)

// save copies a cell's data. The result goes back to that copy under a new cluster ID, as a restore does.
func save(t *testing.T, cells []*celltest.Cell, c *celltest.Cell) (restore func()) {
	dir := t.TempDir()
	c.Stop()
	check(t, os.CopyFS(dir, os.DirFS(c.Config.Data)))
	c.Start()
	celltest.AwaitUp(t, cells, len(cells))
	return func() {
		c.Stop()
		get(raft.Recover(dir, true)).must(t)
		c.Config.Data = dir
		c.Start()
		t.Cleanup(c.Stop)
		trySend(t, c, "t", "while detached").fails(t, "cell_unavailable")
	}
}

func awaitReady(t *testing.T, cells []*celltest.Cell) {
	celltest.AwaitUp(t, cells, len(cells))
	for _, c := range cells {
		celltest.Await(t, func() error { return c.Ready(t.Context()) })
	}
}

func TestRestoredCellCatchesUp(t *testing.T) {
	t.Parallel()
	ctx, cells := t.Context(), celltest.Start(t, 2)
	create(t, cells[0], "t", nil)
	endpoint := httptest.NewServer(http.NotFoundHandler())
	defer endpoint.Close()
	get(cells[0].CreateSubscription(ctx, wire.Subscription{Topic: "t", ConsumerGroup: "pushed", URL: endpoint.URL}, false)).must(t)
	spread(t, cells[0], "t")
	sent := onePerCell(t, cells, "t")
	restore := save(t, cells, cells[1])
	get(cells[0].CreateGroup(ctx, "t", "paused", wire.Start{}, api.Settings{"paused": true})).must(t)
	move(t, cells[0], "t", 0)

	restore()
	celltest.AwaitUp(t, cells[:1], 1)
	equal(t, "number", get(cells[0].AddCell(ctx, cells[1].Client)).must(t).ID, 1)
	awaitReady(t, cells)
	send(t, cells[1], "t", "new")
	equal(t, "stored", stored(t, cells[0], "t"), [3]uint64{2, 1})
	equal(t, "a group that was paused after the copy", len(leaseAll(t, cells[1], "t", "paused")), 0)
	sameItems(t, "messages", consume(t, cells[1], "t", group), append(sent, "new"))
}

func TestStandaloneCellServesItsMessages(t *testing.T) {
	t.Parallel()
	cells := celltest.Start(t, 2)
	create(t, cells[0], "t", nil)
	spread(t, cells[0], "t")
	sent := onePerCell(t, cells, "t")
	var got []string
	for _, c := range cells {
		c.Stop()
		get(raft.RecoverStandalone(c.Config.Data, true)).must(t)
		c.Start()
		got = append(got, consume(t, c, "t", group)...)
	}
	sameItems(t, "messages", got, sent)
}

func TestRemovedCellsMessagesCanBeRescued(t *testing.T) {
	t.Parallel()
	ctx, cells := t.Context(), celltest.Start(t, 2)
	create(t, cells[0], "t", nil)
	move(t, cells[0], "t", 1)
	cells[1].Stop()
	check(t, cells[0].ForceRemoveCell(ctx, 1))
	cells[0].Stop()
	cells[1].Start()
	send(t, cells[1], "t", "stranded")
	cells[0].Start()
	celltest.Await(t, func() error {
		if list, err := cells[1].Cells(ctx); !list.Retired {
			return fmt.Errorf("the cell is not retired: %w", err)
		}
		return nil
	})
	cells[1].Stop()
	get(raft.RecoverStandalone(cells[1].Config.Data, true)).must(t)
	cells[1].Start()
	sameItems(t, "messages", consume(t, cells[1], "t", group), []string{"stranded"})
}

func TestRestoredRootRemovesNoCellThatItCannotJudge(t *testing.T) {
	t.Parallel()
	ctx, cells := t.Context(), celltest.Start(t, 2)
	create(t, cells[0], "t", nil)
	restore := save(t, cells, cells[0])
	move(t, cells[0], "t", 1)
	send(t, cells[0], "t", "moved")

	cells[1].Stop()
	restore()
	get(cells[0].AddCell(ctx, cells[0].Client)).must(t)
	wantCode(t, cells[0].RemoveCell(ctx, 1), "precondition")
}

func TestRestoredRootKeepsNewerSettingsWhenItRemovesALostCell(t *testing.T) {
	t.Parallel()
	ctx, cells := t.Context(), celltest.Start(t, 3)
	create(t, cells[0], "t", nil)
	spread(t, cells[0], "t")
	restore := save(t, cells, cells[0])
	create(t, cells[0], "t", api.Settings{"paused": true})

	cells[1].Stop()
	cells[2].Stop()
	restore()
	get(cells[0].AddCell(ctx, cells[0].Client)).must(t)
	check(t, cells[0].ForceRemoveCell(ctx, 2))
	cells[1].Start()
	awaitReady(t, cells[:2])
	celltest.Await(t, func() error {
		if r, err := cells[0].Route(ctx, "t"); len(r.Open) != 2 {
			return fmt.Errorf("the open cells are %v: %w", r.Open, err)
		}
		return nil
	})
	send(t, cells[0], "t", "x")
	equal(t, "messages of a group that was paused after the copy", len(leaseAll(t, cells[0], "t", group)), 0)
}

func TestRestoredRootTakesNewerRoutes(t *testing.T) {
	t.Parallel()
	ctx, cells := t.Context(), celltest.Start(t, 2)
	create(t, cells[0], "t", nil)
	send(t, cells[0], "t", "old")
	restore := save(t, cells, cells[0])
	move(t, cells[0], "t", 1)
	send(t, cells[0], "t", "moved", idempotent("k"))

	cells[1].Stop()
	restore()
	equal(t, "state", get(cells[0].AddCell(ctx, cells[0].Client)).must(t).State, wire.CellJoining)
	trySend(t, cells[0], "t", "duplicate", idempotent("k")).fails(t, "cell_unavailable")
	cells[1].Start()
	awaitReady(t, cells)
	send(t, cells[0], "t", "duplicate", idempotent("k"))
	sameItems(t, "messages", consume(t, cells[0], "t", group), []string{"old", "moved"})
	equal(t, "purged", get(cells[1].PurgeTopic(ctx, "t")).must(t).Stored, 0)
}
