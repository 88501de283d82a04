package cell_test

import (
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/celltest"
	"tercet.dev/tercet/server/daemon"
	"tercet.dev/tercet/server/wire"
)

func TestJoin(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	var started atomic.Int64
	clusters := celltest.Clusters(t, 3, func(c *daemon.Config) { c.AwaitCell = started.Add(1) == 1 })
	slices.SortFunc(clusters, func(a, b *celltest.Cell) int {
		return len(fmt.Sprint(b.Config.AwaitCell)) - len(fmt.Sprint(a.Config.AwaitCell))
	})
	root, used, fresh := clusters[0], clusters[1], clusters[2]

	equal(t, "cells of a single cluster", len(get(root.Cells(ctx)).must(t).Cells), 0)
	send(t, root, "t", "before")
	lease := leaseAll(t, root, "t", group)[0]
	get(root.SpreadTopic(ctx, "t")).fails(t, "precondition")
	send(t, used, "own", "x")
	get(root.AddCell(ctx, used.Client)).fails(t, "precondition")
	get(root.AddCell(ctx, root.Client)).fails(t, "precondition")
	trySend(t, fresh, "t", "too early").fails(t, "cell_unavailable")
	equal(t, "ready before joining", fresh.Ready(ctx) == nil, false)

	token := get(root.CreateCellToken(ctx)).must(t).Token
	for range 2 {
		equal(t, "number", get(fresh.JoinCell(ctx, token)).must(t).ID, 1)
	}
	check(t, fresh.Ready(ctx))
	check(t, used.DeleteTopic(ctx, "own"))
	get(used.JoinCell(ctx, token)).fails(t, "precondition")
	check(t, fresh.Acknowledge(ctx, "t", group, lease.Receipt))

	// A token is created once, through any cell, and holds in all.
	admin := get(fresh.CreateToken(ctx, wire.NewToken{Name: "admin", Scopes: []string{"admin"}}, false)).must(t).Secret
	for _, c := range []*celltest.Cell{root, fresh} {
		celltest.Await(t, func() error {
			if _, err := c.Cells(ctx); codeOf(err) != "unauthorized" {
				return fmt.Errorf("without a token: %v", codeOf(err))
			}
			return nil
		})
	}
	limited := get(fresh.With(admin).CreateToken(ctx, wire.NewToken{Name: "limited", Scopes: []string{"publish"}, Limits: wire.TokenLimits{BytesPerDay: 10}}, false)).must(t).Secret
	publish := func(c *celltest.Cell) error {
		_, _, err := c.With(limited).Send(ctx, "t", message("0123456789"), api.Default)
		return err
	}
	celltest.Await(t, func() error { return publish(fresh) })
	celltest.Await(t, func() error {
		if err := publish(root); codeOf(err) != "quota_exceeded" {
			equal(t, "the quota was counted twice", err == nil, false)
			return err
		}
		return nil
	})
	get(fresh.With(limited).SpreadTopic(ctx, "t")).fails(t, "forbidden")
	equal(t, "number", get(fresh.With(admin).AddCell(ctx, used.Client)).must(t).ID, 2)
}

func TestCellDown(t *testing.T) {
	t.Parallel()
	ctx, cells := t.Context(), celltest.Start(t, 3)
	create(t, cells[0], "t", nil)
	get(cells[0].CreateGroup(ctx, "t", "limited", wire.Start{}, api.Settings{"maxConcurrency": 5})).must(t)
	send(t, cells[0], "t", "keyed", idempotent("k"))
	spread(t, cells[0], "t")
	send(t, cells[0], "t", "waits")

	cells[0].Stop()
	celltest.AwaitUp(t, cells[1:], 2)
	cells[2].Stop()
	cells[2].Start() // without the first cell
	celltest.AwaitUp(t, cells[1:], 2)
	sent := onePerCell(t, cells[1:], "t")
	sameItems(t, "without the first cell", consume(t, cells[1], "t", group), sent)
	trySend(t, cells[1], "t", "keyed", idempotent("k")).fails(t, "cell_unavailable")
	tryReceive(t, cells[1], "t", "limited", api.ReceiveOptions{}).fails(t, "cell_unavailable")

	cells[0].Start()
	cells[2].Stop()
	celltest.AwaitUp(t, cells[:2], 2)
	get(cells[1].Topic(ctx, "t")).fails(t, "cell_unavailable")
	get(cells[1].MoveTopic(ctx, "t", 1)).fails(t, "cell_unavailable")
	sameItems(t, "the first cell's messages", consume(t, cells[1], "t", group), []string{"keyed", "waits"})
	sameItems(t, "a new group", consume(t, cells[1], "t", "new"), []string{"keyed", "waits", "cell0"})

	cells[2].Start()
	celltest.AwaitUp(t, cells, 3)
	sameItems(t, "the new group in the cell that was down", consume(t, cells[0], "t", "new"), []string{"cell1"})
	send(t, cells[2], "t", "keyed", idempotent("k"))
	equal(t, "a duplicate", len(consume(t, cells[0], "t", group)), 0)
}

func TestDrainAndRemove(t *testing.T) {
	t.Parallel()
	ctx, cells := t.Context(), celltest.Start(t, 3)
	for _, topic := range []string{"moved", "pinned", "spread"} {
		get(cells[0].CreateTopic(ctx, topic, api.Settings{"dropAcknowledged": topic == "moved"})).must(t)
		create(t, cells[0], topic, nil)
		move(t, cells[0], topic, 2)
	}
	get(cells[0].PinTopic(ctx, "pinned")).must(t)
	spread(t, cells[0], "spread")
	send(t, cells[2], "spread", "later", delayed(time.Hour))
	send(t, cells[0], "moved", "once", idempotent("k"))
	sameItems(t, "messages", consume(t, cells[1], "moved", group), []string{"once"})
	wantCode(t, cells[1].RemoveCell(ctx, 2), "precondition")

	get(cells[1].DrainCell(ctx, 2)).must(t)
	await := func(open, draining int) (list wire.Cells) {
		t.Helper()
		celltest.Await(t, func() error {
			list = get(cells[1].Cells(ctx)).must(t)
			if list.Cells[2].OpenTopics != open || list.Cells[2].DrainingTopics != draining || open > 0 && len(list.Notes) == 0 {
				return fmt.Errorf("%+v", list)
			}
			return nil
		})
		return list
	}
	equal(t, "note", await(1, 2).Notes[0].Topic, "pinned")
	move(t, cells[0], "pinned", 1)
	await(0, 2)
	wantCode(t, cells[1].RemoveCell(ctx, 2), "precondition")
	send(t, cells[0], "moved", "twice", idempotent("k"))
	equal(t, "a duplicate of a dropped message", len(consume(t, cells[0], "moved", group)), 0)
	check(t, cells[1].AdvanceClock(ctx, time.Hour))
	sameItems(t, "the delayed message", consume(t, cells[0], "spread", group), []string{"later"})

	check(t, cells[1].AdvanceClock(ctx, 24*time.Hour))
	await(0, 0)
	check(t, cells[1].RemoveCell(ctx, 2))
	celltest.AwaitUp(t, cells[:2], 2)
	celltest.Await(t, func() error {
		if cells[2].Ready(ctx) == nil {
			return fmt.Errorf("the removed cell is ready")
		}
		return nil
	})
	trySend(t, cells[2], "spread", "x").fails(t, "cell_unavailable")
	get(cells[0].AddCell(ctx, cells[2].Client)).fails(t, "precondition")
	send(t, cells[1], "moved", "after the key expired", idempotent("k"))
	equal(t, "messages", len(consume(t, cells[0], "moved", group)), 1)
}

// TestBalancer makes the first cell busy by its log, since the nodes share one process and thus its CPU time.
func TestBalancer(t *testing.T) {
	t.Parallel()
	ctx, cells := t.Context(), celltest.Start(t, 2)
	create(t, cells[0], "hot", nil)
	get(cells[0].PinTopic(ctx, "hot")).must(t)
	get(cells[1].SetBalancer(ctx, api.Settings{"enabled": true, "cpu": 1, "disk": 1, "logBytesPerSecond": 50_000, "windowSeconds": 1})).must(t)
	var stop atomic.Bool
	var next atomic.Int64
	var load sync.WaitGroup
	body := string(make([]byte, 20_000))
	load.Go(func() {
		for tick := time.Tick(20 * time.Millisecond); !stop.Load(); <-tick {
			if err := trySend(t, cells[0], "hot", body, idempotent(fmt.Sprint(next.Add(1)))).err; err != nil {
				t.Error(err)
			}
		}
	})
	end := func() { stop.Store(true); load.Wait() }
	defer end()
	celltest.Await(t, func() error {
		if notes := get(cells[1].Cells(ctx)).must(t).Notes; !slices.ContainsFunc(notes, func(n wire.CellNote) bool { return n.Topic == "hot" }) {
			return fmt.Errorf("notes: %v", notes)
		}
		return nil
	})
	get(cells[0].UnpinTopic(ctx, "hot")).must(t)
	celltest.Await(t, func() error {
		if n := stored(t, cells[1], "hot"); n[1] == 0 {
			return fmt.Errorf("stored: %v", n)
		}
		return nil
	})
	end()
	equal(t, "keys", get(cells[1].Route(ctx, "hot")).must(t).Keys, wire.KeysIdempotency)

	// An idempotency key holds whatever message key comes with it.
	before := stored(t, cells[0], "hot")
	for i := range next.Load() {
		send(t, cells[i%2], "hot", "again", idempotent(fmt.Sprint(i+1)), keyed(fmt.Sprint("key", i)))
	}
	equal(t, "stored", stored(t, cells[0], "hot"), before)
	equal(t, "keys", get(cells[1].Route(ctx, "hot")).must(t).Keys, wire.KeysHome)
}

func TestRemoveLostCell(t *testing.T) {
	t.Parallel()
	ctx, cells := t.Context(), celltest.Start(t, 3)
	for _, topic := range []string{"moved", "spread"} {
		create(t, cells[0], topic, api.Settings{"maxConcurrency": 100})
		send(t, cells[0], topic, "kept", idempotent("kept"))
		move(t, cells[0], topic, 2)
		send(t, cells[0], topic, "lost", idempotent("lost"))
	}
	spread(t, cells[0], "spread")
	force := func() int {
		response, err := http.Post(cells[1].URL+"/v1/cells/2/remove?force=true", "", nil)
		check(t, err)
		defer response.Body.Close()
		return response.StatusCode
	}
	equal(t, "status while the cell runs", force(), http.StatusPreconditionFailed)
	cells[2].Stop()
	equal(t, "status", force(), http.StatusNoContent)
	for _, topic := range []string{"moved", "spread"} {
		get(cells[1].Route(ctx, topic)).must(t) // brings the node's copy up to date
		send(t, cells[1], topic, "duplicate", idempotent("kept"))
		send(t, cells[1], topic, "new", idempotent("lost"))
		sameItems(t, topic, consume(t, cells[1], topic, group), []string{"kept", "new"})
	}
}

// TestShutdown stops a cell in order while another node's long poll waits in it.
func TestShutdown(t *testing.T) {
	t.Parallel()
	cells := celltest.Start(t, 2)
	create(t, cells[0], "t", nil)
	spread(t, cells[0], "t")
	poll := make(chan result[[]*api.Delivery])
	go func() { poll <- tryReceive(t, cells[0], "t", group, api.ReceiveOptions{Wait: time.Minute}) }()
	check(t, cells[1].Shutdown())
	cells[1].Start()
	celltest.AwaitUp(t, cells, 2)
	send(t, cells[1], "t", "after the restart")
	sameItems(t, "messages", bodies((<-poll).must(t)), []string{"after the restart"})
}

func TestOrderWaitsForDelayedMessages(t *testing.T) {
	t.Parallel()
	ctx, cells := t.Context(), celltest.Start(t, 2)
	create(t, cells[0], "t", nil)
	send(t, cells[0], "t", "first", keyed("k"), delayed(time.Hour))
	move(t, cells[0], "t", 1)
	ordered := api.Settings{"ordered": true}
	get(cells[0].ChangeGroup(ctx, "t", group, ordered)).fails(t, "precondition")
	get(cells[0].CreateGroup(ctx, "t", "new", wire.Start{At: "end"}, ordered)).fails(t, "precondition")
	check(t, cells[0].AdvanceClock(ctx, time.Hour))
	equal(t, "messages", fmt.Sprint(consume(t, cells[1], "t", group)), "[first]")
	get(cells[0].ChangeGroup(ctx, "t", group, ordered)).must(t)
}

// TestStartAtTheEnd gives the cells different clocks, and has one of them apply the creation of a group late.
func TestStartAtTheEnd(t *testing.T) {
	t.Parallel()
	ctx, cells := t.Context(), celltest.Clusters(t, 3)
	check(t, cells[1].AdvanceClock(ctx, time.Hour))
	celltest.Join(t, cells)
	create(t, cells[0], "t", nil)
	spread(t, cells[0], "t")
	onePerCell(t, cells, "t")

	equal(t, "a first receive", len(tryReceive(t, cells[0], "t", "latest", api.ReceiveOptions{Latest: true}).must(t)), 0)
	get(cells[0].CreateGroup(ctx, "t", "created", wire.Start{At: "end"}, nil)).must(t)
	get(cells[0].SeekGroup(ctx, "t", group, wire.Start{At: "end"})).must(t)
	cells[2].Stop()
	celltest.AwaitUp(t, cells[:2], 2)
	equal(t, "with a cell down", len(tryReceive(t, cells[0], "t", "late", api.ReceiveOptions{Latest: true}).must(t)), 0)
	cells[2].Start()
	celltest.AwaitUp(t, cells, 3)

	sent := onePerCell(t, cells, "t")
	for _, name := range []string{"latest", "created", group, "late"} {
		sameItems(t, name, consume(t, cells[0], "t", name), sent)
	}
}

func TestEndsAreStoredWithoutARequest(t *testing.T) {
	t.Parallel()
	ctx, cells := t.Context(), celltest.Start(t, 2)
	create(t, cells[0], "t", nil)
	move(t, cells[0], "t", 1)
	awaitEnds := func(want int) {
		celltest.Await(t, func() error {
			if a := get(cells[0].Raft().Query(ctx, proto.Query{Kind: proto.QueryDocuments, Table: "cell-ends", Max: 9})).must(t); len(a.Documents) != want {
				return fmt.Errorf("%d topics have stored ends, want %d", len(a.Documents), want)
			}
			return nil
		})
	}
	send(t, cells[1], "t", "old")
	awaitEnds(1)
	cells[1].Stop()
	celltest.AwaitUp(t, cells[:1], 1)
	get(cells[0].CreateGroup(ctx, "t", "end", wire.Start{At: "end"}, nil)).must(t)
	cells[1].Start()
	celltest.AwaitUp(t, cells, 2)
	send(t, cells[1], "t", "new")
	sameItems(t, "messages", consume(t, cells[0], "t", "end"), []string{"new"})
	check(t, cells[0].DeleteTopic(ctx, "t"))
	awaitEnds(0)
}
