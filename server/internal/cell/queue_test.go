package cell_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/celltest"
	"tercet.dev/tercet/server/wire"
)

// TestGuarantees runs on one installation. Each subtest has a topic of its own, and none stops a cell or moves the clock.
func TestGuarantees(t *testing.T) {
	t.Parallel()
	cells := celltest.Start(t, 3)
	for name, test := range map[string]func(*testing.T, []*celltest.Cell, string){
		"move": testMove, "spread": testSpread, "idempotency": testIdempotency, "racing-keys": testRacingKeys, "batch": testBatch,
		"large": testLarge, "order": testOrder, "long-poll": testLongPoll, "starvation": testStarvation, "concurrency": testConcurrency,
		"rate": testRate, "management": testManagement, "dead-letters": testDeadLetters, "lists": testLists, "hold": testHold,
		"schedule": testSchedule, "refusals": testRefusals, "debounce": testDebounce, "overtaken": testOvertaken,
	} {
		t.Run(name, func(t *testing.T) { test(t, cells, name) })
	}
}

func testMove(t *testing.T, cells []*celltest.Cell, topic string) {
	send(t, cells[1], topic, "leased")
	lease := leaseAll(t, cells[2], topic, group)[0]
	old := send(t, cells[2], topic, "old")
	move(t, cells[2], topic, 1)
	fresh := send(t, cells[0], topic, "new")
	equal(t, "stored", stored(t, cells[2], topic), [3]uint64{2, 1, 0})
	check(t, cells[1].Extend(t.Context(), topic, group, lease.Receipt, time.Minute))
	check(t, cells[1].Acknowledge(t.Context(), topic, group, lease.Receipt))
	for _, id := range []string{old, fresh} {
		d := get(cells[2].ReceiveID(t.Context(), topic, "by-id", id, api.ReceiveOptions{Visibility: time.Minute})).must(t)
		equal(t, "ID", d.ID, id)
		check(t, cells[0].Acknowledge(t.Context(), topic, "by-id", d.Receipt))
		equal(t, "verified", *get(cells[2].Timeline(t.Context(), topic, id, true)).must(t).Verified, true)
	}
	sameItems(t, "the rest", consume(t, cells[2], topic, group), []string{"old", "new"})
	sameItems(t, "a replay", consume(t, cells[1], topic, "replay"), []string{"leased", "old", "new"})
	equal(t, "a group at the end", len(tryReceive(t, cells[2], topic, "latest", api.ReceiveOptions{Latest: true}).must(t)), 0)
	send(t, cells[0], topic, "last")
	sameItems(t, "a group at the end", consume(t, cells[0], topic, "latest"), []string{"last"})
}

func testSpread(t *testing.T, cells []*celltest.Cell, topic string) {
	create(t, cells[1], topic, nil)
	spread(t, cells[1], topic)
	sent := onePerCell(t, cells, topic)
	equal(t, "messages without a key stay in their cell", stored(t, cells[0], topic), [3]uint64{1, 1, 1})
	equal(t, "stored", get(cells[1].Topic(t.Context(), topic)).must(t).Stored, 3)
	equal(t, "ready", get(cells[2].Group(t.Context(), topic, group)).must(t).Ready, 3)
	sameItems(t, "peek", bodies(tryReceive(t, cells[1], topic, group, api.ReceiveOptions{Max: 10, Peek: true}).must(t)), sent)
	sameItems(t, "received", consume(t, cells[1], topic, group), sent)
	equal(t, "acknowledged", get(cells[0].Group(t.Context(), topic, group)).must(t).Acknowledged, 3)
}

func testIdempotency(t *testing.T, cells []*celltest.Cell, topic string) {
	create(t, cells[0], topic, nil)
	var want []string
	round := func() {
		for range 10 {
			want = append(want, fmt.Sprint("k", len(want)))
		}
		for i, key := range want {
			send(t, cells[i%3], topic, key, idempotent(key))
		}
	}
	round()
	for _, to := range []int{1, -1, 2, 0, -1} {
		if to < 0 {
			spread(t, cells[0], topic)
		} else {
			move(t, cells[0], topic, to)
		}
		round()
	}
	sameItems(t, "messages", consume(t, cells[2], topic, group), want)
}

// testRacingKeys has all cells publish the same keys while the route changes.
func testRacingKeys(t *testing.T, cells []*celltest.Cell, topic string) {
	create(t, cells[0], topic, nil)
	var next atomic.Int64
	var stop atomic.Bool
	var publishers sync.WaitGroup
	for i := range 6 {
		publishers.Go(func() {
			for !stop.Load() {
				key := fmt.Sprint("m", (next.Add(1)-1)/4)
				if err := trySend(t, cells[i%3], topic, key, idempotent(key)).err; err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for _, to := range []int{1, -1, 2, -1, 0, 1} {
		if to < 0 {
			_, err := cells[1].SpreadTopic(t.Context(), topic)
			stop.CompareAndSwap(false, err != nil)
		} else if _, err := cells[2].MoveTopic(t.Context(), topic, to); err != nil {
			stop.Store(true)
		}
	}
	failed := stop.Swap(true)
	publishers.Wait()
	equal(t, "a change failed", failed, false)
	sameItems(t, "messages", consume(t, cells[0], topic, group), numbered(int(next.Load()+3)/4))
}

func testBatch(t *testing.T, cells []*celltest.Cell, topic string) {
	get(cells[0].CreateTopic(t.Context(), topic, api.Settings{"messageBytesMax": 100})).must(t)
	send(t, cells[0], topic, "m0", idempotent("m0"))
	spread(t, cells[0], topic)
	var batch []api.Message
	for _, body := range numbered(30) {
		batch = append(batch, message(body, idempotent(body)))
	}
	batch = slices.Insert(batch, 7, message(strings.Repeat("x", 101), idempotent("too large")))
	for range 2 {
		results, _, err := cells[1].SendBatch(t.Context(), topic, batch, api.Default)
		check(t, err)
		for i, r := range results {
			if i == 7 {
				equal(t, "the large message", r.Err.Code, "message_too_large")
				continue
			}
			equal(t, "error", r.Err, nil)
			equal(t, "size of the message with that ID", get(cells[2].Timeline(t.Context(), topic, r.ID, false)).must(t).Bytes, int64(len(batch[i].Body)))
		}
	}
	n := stored(t, cells[0], topic)
	equal(t, "a cell without messages", slices.Contains(n[:], 0), false)
	sameItems(t, "messages", consume(t, cells[2], topic, group), numbered(30))
}

func testLarge(t *testing.T, cells []*celltest.Cell, topic string) {
	body := strings.Repeat("0123456789", 150_000)
	send(t, cells[1], topic, body, idempotent("first"))
	move(t, cells[0], topic, 2)
	send(t, cells[1], topic, body, idempotent("first"))
	spread(t, cells[0], topic)
	for _, key := range []string{"a", "b", "c"} {
		send(t, cells[1], topic, body, keyed(key), idempotent("with "+key))
	}
	got := consume(t, cells[1], topic, group)
	equal(t, "messages", len(got), 4)
	equal(t, "a body differs", slices.ContainsFunc(got, func(s string) bool { return s != body }), false)
}

func testOrder(t *testing.T, cells []*celltest.Cell, topic string) {
	create(t, cells[0], topic, api.Settings{"ordered": true})
	send(t, cells[0], topic, "before", keyed("a"))
	get(cells[1].SpreadTopic(t.Context(), topic)).fails(t, "precondition")
	send(t, cells[1], topic, "after the refusal", keyed("a"))
	equal(t, "order", strings.Join(consume(t, cells[2], topic, group), ","), "before,after the refusal")

	spread(t, cells[1], topic)
	const keys, each = 8, 5
	for i := range keys * each {
		send(t, cells[i%3], topic, fmt.Sprint(i%keys, " ", i/keys), keyed(fmt.Sprint(i%keys)))
	}
	equal(t, "leases", len(leaseAll(t, cells[1], topic, group)), keys)
	get(cells[0].SeekGroup(t.Context(), topic, group, wire.Start{At: "beginning"})).fails(t, "precondition")
	get(cells[0].CreateGroup(t.Context(), topic, "replay", wire.Start{}, api.Settings{"ordered": true})).fails(t, "precondition")
	get(cells[0].CreateGroup(t.Context(), topic, "new", wire.Start{At: "end"}, api.Settings{"ordered": true})).must(t)
	for i := range each {
		send(t, cells[i%3], topic, fmt.Sprint("m", i), keyed("z"))
	}
	equal(t, "order", strings.Join(consume(t, cells[2], topic, "new"), " "), strings.Join(numbered(each), " "))
}

func testLongPoll(t *testing.T, cells []*celltest.Cell, topic string) {
	create(t, cells[0], topic, nil)
	const pollers = 6
	polls := make(chan result[[]*api.Delivery], pollers)
	for range pollers {
		go func() { polls <- tryReceive(t, cells[0], topic, group, api.ReceiveOptions{Wait: time.Minute}) }()
	}
	spread(t, cells[0], topic)
	var senders sync.WaitGroup
	for i, body := range numbered(pollers) {
		senders.Go(func() { _ = trySend(t, cells[1+i%2], topic, body) }) // a failure shows as a missing message
	}
	senders.Wait()
	var got []string
	for range pollers {
		for _, d := range (<-polls).must(t) {
			equal(t, "deliveries", d.Count, 1)
			got = append(got, string(d.Body))
		}
	}
	sameItems(t, "messages", got, numbered(pollers))
}

// testStarvation keeps the consumer's own cell full.
func testStarvation(t *testing.T, cells []*celltest.Cell, topic string) {
	create(t, cells[0], topic, nil)
	spread(t, cells[0], topic)
	leaseAll(t, cells[0], topic, group)
	send(t, cells[0], topic, "own")
	send(t, cells[2], topic, "far")
	celltest.Await(t, func() error {
		send(t, cells[0], topic, "own")
		if got := bodies(tryReceive(t, cells[0], topic, group, api.ReceiveOptions{}).must(t)); got[0] != "far" {
			return fmt.Errorf("got only %v", got)
		}
		return nil
	})
}

func testConcurrency(t *testing.T, cells []*celltest.Cell, topic string) {
	const limit, total = 2, 30
	create(t, cells[0], topic, api.Settings{"maxConcurrency": limit})
	spread(t, cells[0], topic)
	for range total / 3 {
		onePerCell(t, cells, topic)
	}
	// A receive's own limit counts the leases of all cells too.
	equal(t, "leases", len(tryReceive(t, cells[1], topic, "asked", api.ReceiveOptions{Max: 10, MaxConcurrency: 3}).must(t)), 3)
	tryReceive(t, cells[2], topic, "asked", api.ReceiveOptions{MaxConcurrency: 3}).fails(t, "concurrency_limit")

	var held, done atomic.Int64
	var consumers sync.WaitGroup
	for i := range 6 {
		consumers.Go(func() {
			for c := cells[i%3]; done.Load() < total && !t.Failed(); {
				r := tryReceive(t, c, topic, group, api.ReceiveOptions{Wait: time.Second})
				if r.err != nil && codeOf(r.err) != "concurrency_limit" {
					t.Error(r.err)
				}
				for _, d := range r.value {
					if n := held.Add(1); n > limit || d.Count != 1 {
						t.Errorf("%d leases, delivery %d", n, d.Count)
					}
					_, _ = c.Topic(t.Context(), topic) // holds the lease for a moment
					held.Add(-1)
					if err := c.Acknowledge(t.Context(), topic, group, d.Receipt); err != nil {
						t.Error(err)
					}
					done.Add(1)
				}
			}
		})
	}
	consumers.Wait()
}

func testRate(t *testing.T, cells []*celltest.Cell, topic string) {
	create(t, cells[0], topic, api.Settings{"rate": "1/d", "burst": 4})
	spread(t, cells[0], topic)
	for range 3 {
		onePerCell(t, cells, topic)
	}
	n := 0
	for _, c := range cells {
		n += len(leaseAll(t, c, topic, group))
	}
	equal(t, "deliveries", n, 4)
	equal(t, "in flight", get(cells[1].Group(t.Context(), topic, group)).must(t).Inflight, 4)
}

func testManagement(t *testing.T, cells []*celltest.Cell, topic string) {
	ctx := t.Context()
	create(t, cells[2], topic, api.Settings{"paused": true})
	spread(t, cells[0], topic)
	sent := onePerCell(t, cells, topic)
	equal(t, "a paused group", len(leaseAll(t, cells[1], topic, group)), 0)
	get(cells[1].ChangeGroup(ctx, topic, group, api.Settings{"paused": false})).must(t)
	sameItems(t, "resumed", consume(t, cells[2], topic, group), sent)
	get(cells[2].SeekGroup(ctx, topic, group, wire.Start{At: "beginning"})).must(t)
	sameItems(t, "after a seek", consume(t, cells[0], topic, group), sent)
	equal(t, "purged", get(cells[1].PurgeTopic(ctx, topic)).must(t).Stored, 0)
	check(t, cells[1].DeleteGroup(ctx, topic, group))
	wantCode(t, cells[2].DeleteGroup(ctx, topic, group), "group_not_found")
	check(t, cells[2].DeleteTopic(ctx, topic))
	get(cells[1].Topic(ctx, topic)).fails(t, "topic_not_found")
	send(t, cells[2], topic, "again")
	sameItems(t, "a recreated topic", consume(t, cells[1], topic, group), []string{"again"})
}

func testDeadLetters(t *testing.T, cells []*celltest.Cell, topic string) {
	ctx := t.Context()
	create(t, cells[0], topic, api.Settings{"maxDeliveries": 1, "park": true})
	spread(t, cells[0], topic)
	sent := onePerCell(t, cells, topic)
	ids := map[string]string{}
	for _, d := range leaseAll(t, cells[1], topic, group) {
		check(t, cells[2].Release(ctx, topic, group, d.Receipt, 0, "bad"))
		ids[string(d.Body)] = d.ID
	}
	var listed []string
	for from, more := uint64(0), true; more; more = from != 0 {
		page := get(cells[2].Parked(ctx, topic, group, "", api.BrowseOptions{From: from})).must(t)
		for _, m := range page.Messages {
			listed = append(listed, string(m.Body))
		}
		from = page.Next
	}
	sameItems(t, "dead letters", listed, sent)
	equal(t, "by ID", get(cells[0].Redrive(ctx, topic, group, wire.ParkedChange{MessageIDs: []string{ids["cell1"]}})).must(t).Count, 1)
	sameItems(t, "by ID", consume(t, cells[0], topic, group), []string{"cell1"})
	equal(t, "all", get(cells[1].Redrive(ctx, topic, group, wire.ParkedChange{All: true})).must(t).Count, 2)
	sameItems(t, "all", consume(t, cells[0], topic, group), []string{"cell0", "cell2"})
}

func testLists(t *testing.T, cells []*celltest.Cell, topic string) {
	ctx := t.Context()
	var topics []string
	for i := range 6 {
		topics = append(topics, fmt.Sprint(topic, i))
		create(t, cells[0], topics[i], nil)
		move(t, cells[0], topics[i], i%3)
	}
	var names []string
	for page := (wire.Topics{Next: topic}); page.Next != "" && len(names) < len(topics); {
		page = get(cells[1].Topics(ctx, page.Next, 2)).must(t)
		for _, found := range page.Topics {
			names = append(names, found.Name)
		}
	}
	equal(t, "topics", strings.Join(names, " "), strings.Join(topics, " "))

	topic = topics[0]
	spread(t, cells[0], topic)
	visible := append(onePerCell(t, cells, topic), onePerCell(t, cells, topic)...)
	later := append(onePerCell(t, cells, topic, delayed(time.Hour)), onePerCell(t, cells, topic, delayed(time.Hour))...)
	var id string
	for state, want := range map[string][]string{"": visible, "delayed": later} {
		var got []string
		for o := (api.BrowseOptions{State: state, Limit: 1}); ; {
			page := get(cells[1].Find(ctx, topic, o)).must(t)
			for _, m := range page.Messages {
				got = append(got, string(m.Body))
				if state == "delayed" {
					id = m.MessageID
				}
			}
			o.From, o.After = page.Next, page.After
			if o.From == 0 && o.After == "" {
				break
			}
		}
		sameItems(t, "messages in state "+state, got, want)
	}
	check(t, cells[0].CancelDelayed(ctx, topic, id))
	equal(t, "delayed", get(cells[0].Topic(ctx, topic)).must(t).Delayed, 5)
}

func testHold(t *testing.T, cells []*celltest.Cell, topic string) {
	create(t, cells[0], topic, nil)
	move(t, cells[0], topic, 2)
	request := get(http.NewRequest("POST", cells[1].URL+"/api/v3/topic/"+topic, bytes.NewReader([]byte("x")))).must(t)
	request.Header.Set(wire.HeaderHoldGroup, "holder")
	response, err := http.DefaultClient.Do(request)
	check(t, err)
	defer response.Body.Close()
	var sent wire.SentHeld
	check(t, json.NewDecoder(response.Body).Decode(&sent))
	equal(t, "status", sent.Hold.Status, "held")
	check(t, cells[0].Acknowledge(t.Context(), topic, "holder", sent.Hold.ReceiptHandle))
}

func testSchedule(t *testing.T, cells []*celltest.Cell, topic string) {
	ctx, spec := t.Context(), wire.ScheduleSpec{Topic: topic, Cron: "@yearly"}
	create(t, cells[0], topic, nil)
	move(t, cells[0], topic, 1)
	get(cells[2].PutSchedule(ctx, topic, spec, false)).fails(t, "precondition")
	move(t, cells[0], topic, 0)
	get(cells[2].PutSchedule(ctx, topic, spec, false)).must(t)
	get(cells[1].SpreadTopic(ctx, topic)).fails(t, "precondition")
	get(cells[1].RunSchedule(ctx, topic)).must(t)
	equal(t, "messages", len(consume(t, cells[2], topic, group)), 1)
	check(t, cells[1].DeleteSchedule(ctx, topic))
}

func testRefusals(t *testing.T, cells []*celltest.Cell, topic string) {
	ctx := t.Context()
	get(cells[1].SpreadTopic(ctx, topic)).fails(t, "topic_not_found")
	get(cells[1].PinTopic(ctx, topic)).fails(t, "topic_not_found")
	get(cells[1].Route(ctx, topic)).fails(t, "topic_not_found")
	get(cells[1].SpreadTopic(ctx, "a b")).fails(t, "invalid_name")
	create(t, cells[0], topic, nil)
	get(cells[1].MoveTopic(ctx, topic, 7)).fails(t, "precondition")
	get(cells[1].MoveTopic(ctx, topic, -1)).fails(t, "invalid_body")
	get(cells[1].DrainCell(ctx, 0)).fails(t, "precondition")
	get(cells[1].DrainCell(ctx, 7)).fails(t, "not_found")
	get(cells[1].SetBalancer(ctx, api.Settings{"cpu": 2})).fails(t, "invalid_body")
	get(cells[1].JoinCell(ctx, "tercet-cell-x")).fails(t, "invalid_body")
	equal(t, "pinned", get(cells[2].PinTopic(ctx, topic)).must(t).Pinned, true)
	send(t, cells[1], topic, "pinned")
	sameItems(t, "a pinned topic", consume(t, cells[2], topic, "other"), []string{"pinned"})
}
