//go:build integration

package cells

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/cellhttp"
)

//tier:processes
func TestInterruptedCommandsSpareLaterMessages(t *testing.T) {
	in := start(t, 1, 1)
	root, other := in.at(0), in.at(1)
	commands := [][2]string{{"POST %s/purge"}, {"DELETE %s"}, {"DELETE %s/groups/g"}, {"POST %s/groups/g/seek", `{"at":"end"}`}}
	for i := range commands {
		root.ok(fmt.Sprintf("PUT /v1/topics/t%d/groups/g", i), "{}")
		root.move(fmt.Sprint("t", i), 1)
		root.publish(fmt.Sprint("t", i), "before")
	}
	in.cut(0, 1)
	var requests sync.WaitGroup
	outcomes := make([]string, len(commands))
	for i, c := range commands {
		requests.Go(func() {
			outcomes[i] = parse[wire.Error](root.do(fmt.Sprintf(c[0], fmt.Sprint("/v1/topics/t", i)), c[1])).Outcome
		})
	}
	requests.Wait()
	for i := range commands {
		other.publish(fmt.Sprint("t", i), "after")
	}
	in.Partition(nil)
	in.awaitAll()
	for i, c := range commands {
		root.ok(fmt.Sprintf("PUT /v1/topics/t%d", i), "{}") // comes after any command that waits
		equal(t, c[0], other.consume(fmt.Sprint("t", i), "g"), "after before")
		equal(t, "outcome", outcomes[i], "none")
	}
}

func TestPurgesUnderLeaderKillsSpareLaterMessages(t *testing.T) {
	in := start(t, 3, 3)
	in.at(0).ok("PUT /v1/topics/t/groups/g", "{}")
	in.at(0).move("t", 1)
	for round := range 4 {
		followers, _ := in.cells[round/2].Followers()
		client, victim := node{followers[0], in}, in.cells[round%2].Leader()
		purged, ended := make(chan struct{}, 1), make(chan struct{})
		var killed atomic.Bool
		go func() {
			defer close(ended)
			for !killed.Load() {
				client.do("POST /v1/topics/t/purge", "")
				select {
				case purged <- struct{}{}:
				default:
				}
			}
		}()
		<-purged
		client.publish("t", "during") // returns at some point of a later purge
		in.Kill(victim)
		killed.Store(true)
		<-ended
		client.cli("", "send t kept")
		in.Start(victim)
		in.cells[round%2].WaitInSync(in.cells[round%2].Zones()...)
		in.awaitAll()
		client.ok("PUT /v1/topics/t", "{}")
		contains(t, client.consume("t", "g"), "kept")
	}
}

//tier:processes
func TestCutOffCellKeepsMessagesForANewGroup(t *testing.T) {
	in := start(t, 1, 1)
	root, other := in.at(0), in.at(1)
	root.ok("PUT /v1/topics/t", `{"dropAcknowledged":true}`)
	root.ok("PUT /v1/topics/t/groups/a", "{}")
	root.ok("POST /v1/topics/t/spread", "")
	other.publish("t", "before")
	in.cut(0, 1)
	root.awaitUp(1)
	other.awaitUp(1)
	empty := root.ok("POST /api/v3/topic/t/consumer/b", "", "Accept", "multipart/mixed")
	other.publish("t", "after")
	equal(t, "group a", other.consume("t", "a"), "after before")
	in.Partition(nil)
	in.awaitAll()
	equal(t, "group b", root.consume("t", "b"), "after before")
	equal(t, "cells missing from the empty receive", empty.header.Get(cellhttp.HeaderUnavailable), "1")
	in.until("the messages to be dropped", func() error { return differs(parse[wire.Topic](root.ok("GET /v1/topics/t", "")).Stored, 0) })
}

func TestCutOffCellKeepsMessagesForEveryCreatorOfAGroup(t *testing.T) {
	t.Parallel()
	for name, create := range map[string]func(root node){
		"subscription": func(root node) {
			endpoint := httptest.NewServer(http.NotFoundHandler())
			root.in.t.Cleanup(endpoint.Close)
			root.ok("POST /v1/subscriptions", `{"topic":"t*","consumerGroup":"b","url":"`+endpoint.URL+`"}`)
		},
		"second receiver": func(root node) {
			go root.receive("t", "b")
			root.in.until("the group", func() error {
				return differs(strings.Contains(root.do("GET /v1/topics/t/groups?rates=false", "").body, `"b"`), true)
			})
			equal(root.in.t, "receive", root.receive("t", "b").status, http.StatusNoContent)
		},
	} {
		t.Run(name, func(t *testing.T) {
			in := start(t, 1, 1)
			root, other := in.at(0), in.at(1)
			root.ok("PUT /v1/topics/t", `{"dropAcknowledged":true}`)
			root.ok("POST /v1/topics/t/spread", "")
			other.publish("t", "before")
			other.consume("t", "a")
			in.until("the drop lease", func() error { return differs(parse[wire.Topic](root.ok("GET /v1/topics/t", "")).Stored, 0) })
			in.cut(0, 1)
			root.awaitUp(1)
			other.awaitUp(1)
			create(root)
			other.publish("t", "after")
			equal(t, "group a", other.consume("t", "a"), "after")
			in.Partition(nil)
			in.awaitAll()
			in.until("group b to get the message", func() error {
				root.receive("t", "b")
				return differs(root.group("t", "b").Delivered > 0, true)
			})
		})
	}
}

// authenticate turns authentication on, and returns the header value of a second admin token, "old".
func (in *installation) authenticate() string {
	create := func(name string) string {
		return parse[wire.CreatedToken](in.at(0).ok("POST /v1/tokens?allowOpenValkey=true", `{"name":"`+name+`","scopes":["admin","publish","receive"]}`)).Secret
	}
	in.token = create("admin")
	old := "Bearer " + create("old")
	for cell := range in.cells {
		in.until("the token", func() error { return differs(in.at(cell).do("GET /v1/tokens", "", "Authorization", old).status, 200) })
	}
	return old
}

func TestNodeWithoutQuorumForwardsNothing(t *testing.T) {
	in := start(t, 1, 3)
	old, root, survivor := in.authenticate(), in.at(0), in.at(1)
	in.Kill(in.cells[1].Nodes[1])
	in.Kill(in.cells[1].Nodes[2])
	root.awaitUp(1)
	revoked := root.cli("", "token revoke old")
	survivor.refuses("no_leader", "POST /api/v3/topic/t", "x", "Authorization", old)
	survivor.refuses("no_leader", "POST /v1/tokens", `{"name":"mine","scopes":["admin"]}`, "Authorization", old)
	survivor.ok("GET /v1/cluster", "")
	contains(t, revoked, "not in force yet in cell 1")
	report, _ := root.run("", "doctor")
	// A cell that fails so soon after joining may not have confirmed other tables either.
	_, tables, _ := strings.Cut(report, "cell 1 has not confirmed the current ")
	tables, _, _ = strings.Cut(tables, ", and may serve")
	contains(t, tables, "tokens")
}

//tier:processes
func TestCellCatchesUpFromAnyOther(t *testing.T) {
	in := start(t, 1, 1, 1)
	old, root, late := in.authenticate(), in.at(0), in.at(2)
	root.ok("PUT /v1/topics/t", "{}")
	root.move("t", 2)
	root.awaitDrained("t")
	in.Kill(late.Node)
	root.awaitUp(2)
	equal(t, "pending", in.at(1).ok("DELETE /v1/tokens/old", "").header.Get(cellhttp.HeaderPending), "2")
	contains(t, in.at(1).cli("", "topic set t --message-bytes-max 3"), "not in force yet in cell 2")
	in.Kill(root.Node)
	in.Start(late.Node)
	late.WaitReady()
	late.refuses("unauthorized", "POST /api/v3/topic/t", "x", "Authorization", old)
	late.refuses("message_too_large", "POST /api/v3/topic/t", "long")
	late.publish("t", "x")
	if report, _ := late.run("", "doctor"); strings.Contains(report, "cell remove 0") {
		t.Fatal(report)
	}
}

func TestSettingsOutliveTheTopicsCell(t *testing.T) {
	t.Parallel()
	for _, remedy := range []string{"remove", "restore"} {
		t.Run(remedy, func(t *testing.T) {
			in := start(t, 1, 1)
			root, restore := in.at(0), in.backUp(1)
			root.ok("PUT /v1/topics/t", `{"dropAcknowledged":true}`)
			root.ok("PUT /v1/topics/t/groups/g", `{"settings":{"ordered":true}}`)
			root.move("t", 1)
			root.awaitDrained("t")
			old := in.at(1)
			if remedy == "restore" {
				restore()
			} else {
				in.Kill(old.Node)
				root.ok("POST /v1/cells/1/remove?force=true", "")
			}
			root.publish("t", "x")
			equal(t, "topic setting", parse[wire.Topic](root.ok("GET /v1/topics/t", "")).Settings.DropAcknowledged, true)
			equal(t, "group setting", root.group("t", "g").Settings.Ordered, true)
		})
	}
}

func TestFormerCellStopsForGood(t *testing.T) {
	t.Parallel()
	for name, cell := range map[string]int{"removed": 1, "replaced": 1, "first cell replaced": 0} {
		t.Run(name, func(t *testing.T) {
			in := start(t, 1, 1, 1)
			in.at(0).ok("PUT /v1/topics/t", "{}")
			in.at(0).ok("POST /v1/topics/t/spread", "")
			old := in.at(cell)
			if name == "removed" {
				in.Kill(old.Node)
				in.at(0).ok("POST /v1/cells/1/remove?force=true", "")
			} else {
				in.backUp(cell)()
				in.Kill(in.at(1).Node)
			}
			// It learns from cell 2 alone, and then from nobody.
			for _, down := range []int{0, 2} {
				in.Kill(in.at(down).Node)
				in.Start(old.Node)
				in.until("an answer to a publish", func() error {
					r := old.do("POST /api/v3/topic/t", "x")
					equal(t, "acknowledged", r.status/100 == 2, false)
					return differs(strings.Contains(r.body, "removed or replaced"), true)
				})
				equal(t, "ready", old.Ready() == nil, false)
				in.until("the record", func() error { return differs(old.logged("retirement recorded"), true) })
				contains(t, old.do("GET /v1/topics/t/messages", "").body, "removed or replaced")
				contains(t, old.do("POST /v1/cells/2/drain", "").body, "removed or replaced")
				in.Kill(old.Node)
			}
		})
	}
}

//tier:processes
func TestRestoredCellAppliesWhatItMissed(t *testing.T) {
	t.Parallel()
	for cell := range 2 {
		t.Run(fmt.Sprint("cell ", cell), func(t *testing.T) {
			in := start(t, 1, 1)
			root := in.at(0)
			for _, topic := range []string{"purged", "deleted"} {
				root.ok("PUT /v1/topics/"+topic+"/groups/gone", "{}")
				root.ok("POST /v1/topics/"+topic+"/spread", "")
			}
			in.at(cell).publish("purged", "old")
			restore := in.backUp(cell)
			root.ok("POST /v1/topics/purged/purge", "")
			root.ok("DELETE /v1/topics/purged/groups/gone", "")
			root.ok("DELETE /v1/topics/deleted", "")
			root.advance(1)
			in.at(cell).publish("purged", "lost")
			root.ok("PUT /v1/topics/purged/groups/late", `{"start":{"at":"end"}}`)
			in.awaitRoutes(1)
			restore()
			for _, topic := range []string{"purged", "deleted"} {
				in.at(0).publish(topic, "a")
				in.at(1).publish(topic, "b")
				equal(t, topic, in.at(1).consume(topic, "new"), "a b")
			}
			equal(t, "a group that starts beyond the backup", in.at(0).consume("purged", "late"), "a b")
			in.at(0).refuses("group_not_found", "GET /v1/topics/purged/groups/gone", "")
		})
	}
}

func TestTopicThatMovesBetweenTwoBackupsIsRestored(t *testing.T) {
	in := start(t, 1, 1)
	in.at(0).ok("PUT /v1/topics/t/groups/g", `{"settings":{"ordered":true}}`)
	destination := in.backUp(1)
	in.at(0).move("t", 1)
	in.at(0).awaitDrained("t")
	source := in.backUp(0)
	destination()
	in.at(0).publish("t", "x")
	source()
	equal(t, "ordered", in.at(0).group("t", "g").Settings.Ordered, true)
	equal(t, "messages", in.at(0).consume("t", "g"), "x")
}

func TestCountersOutliveADrainedCell(t *testing.T) {
	in := start(t, 1, 1)
	root := in.at(0)
	root.publish("t", "read")
	root.consume("t", "g")
	root.publish("t", "unread")
	root.move("t", 1)
	root.advance(9 * 24) // beyond the retention of the message and of its dead letter
	root.awaitDrained("t")
	for cell := range 2 {
		g := in.at(cell).group("t", "g")
		equal(t, "lost and acknowledged", [2]uint64{g.LostByReason["dead_letter_expired"], g.Acknowledged}, [2]uint64{1, 1})
		equal(t, "published", parse[wire.Topic](in.at(cell).ok("GET /v1/topics/t", "")).Published, 2)
	}
}

func TestRestoredCellIsCountedOnce(t *testing.T) {
	in := start(t, 1, 1, 1)
	root := in.at(0)
	root.ok("PUT /v1/topics/t/groups/g", `{"settings":{"park":false}}`)
	root.ok("POST /v1/topics/t/spread", "")
	for _, body := range []string{"read", "unread"} {
		root.consume("t", "g")
		in.at(1).publish("t", body)
		in.at(2).publish("t", body)
	}
	restore := in.backUp(1)
	root.move("t", 0)
	counters := func() [3]uint64 {
		g := root.group("t", "g")
		return [3]uint64{parse[wire.Topic](root.ok("GET /v1/topics/t", "")).Published, g.Acknowledged, g.LostByReason["expired"]}
	}
	expire := func() {
		root.advance(25)
		root.awaitDrained("t")
		equal(t, "published, acknowledged and expired", counters(), [3]uint64{4, 2, 2})
	}
	expire()
	restore()
	equal(t, "with one unread message back", counters(), [3]uint64{4, 2, 1})
	expire()
}

// awaitRoutes waits until every cell has that many routes.
func (in *installation) awaitRoutes(count int) {
	in.t.Helper()
	for cell := range in.cells {
		in.until("the routes to be freed", func() error {
			return differs(strings.Contains(in.at(cell).ok("GET /metrics", "").body, fmt.Sprint("tercet_cell_routes ", count, "\n")), true)
		})
	}
}

func (n node) valkey(words ...string) error {
	c, err := valkey.NewClient(valkey.ClientOption{InitAddress: []string{n.Valkey}, DisableCache: true, ForceSingleClient: true})
	if err != nil {
		return err
	}
	defer c.Close()
	return c.Do(n.in.t.Context(), c.B().Arbitrary(words...).Build()).Error()
}

func TestDeletionFreesTheRoute(t *testing.T) {
	in := start(t, 1, 1)
	for round := range 4 {
		in.at(1).publish("t", "a")
		in.at(0).move("t", 1)
		in.at(0).publish("t", "b")
		equal(t, "messages", in.at(1).consume("t", "g"), "a b")
		in.at(1).ok("DELETE /v1/topics/t", "")
		if round%2 == 1 {
			in.awaitRoutes(0)
		}
	}
	equal(t, "XADD", in.at(0).valkey("XADD", "t", "*", "f", "v"), nil)
}

func TestRefusedMoveLeavesNoTrace(t *testing.T) {
	in := start(t, 1, 1)
	root := in.at(0)
	root.ok("PUT /v1/topics/t/groups/g", `{"settings":{"ordered":true}}`)
	root.publish("t", "backlog", wire.HeaderKey, "k")
	root.refuses("precondition", "POST /v1/topics/t/move", `{"cell":1}`)
	equal(t, "routes", len(parse[wire.TopicRoutes](root.ok("GET /v1/routes", "")).Routes), 0)
	equal(t, "XLEN", root.valkey("XLEN", "t"), nil)
	equal(t, "messages", in.at(1).consume("t", "g"), "backlog")
	root.move("t", 1)
	equal(t, "ordered", root.group("t", "g").Settings.Ordered, true)
}

func TestTopicThatIsReadAsAStreamStays(t *testing.T) {
	in := start(t, 1, 1)
	root := in.at(0)
	root.publish("t", "x")
	equal(t, "XREAD", root.valkey("XREAD", "STREAMS", "t", "0"), nil)
	in.Kill(root.Node)
	in.Start(root.Node)
	in.awaitAll()
	root.refuses("precondition", "POST /v1/topics/t/move", `{"cell":1}`)
	root.advance(8 * 24)
	root.move("t", 1)
}

// Neither a stream nor a moved topic needs a record of its readers, but the next topic of that name does.
func TestRecreatedTopicThatIsReadAsAStreamStays(t *testing.T) {
	in := start(t, 1, 1)
	root := in.at(0)
	equal(t, "XADD", root.valkey("XADD", "stream", "*", "f", "v"), nil)
	root.publish("moved", "x")
	root.move("moved", 1)
	for _, topic := range []string{"moved", "stream"} {
		equal(t, "XREAD works", root.valkey("XREAD", "STREAMS", topic, "0") == nil, topic == "stream")
		root.ok("DELETE /v1/topics/"+topic, "")
		in.awaitRoutes(0)
		root.publish(topic, "y")
		equal(t, "XREAD", root.valkey("XREAD", "STREAMS", topic, "0"), nil)
		root.refuses("precondition", "POST /v1/topics/"+topic+"/move", `{"cell":1}`)
	}
}

// BenchmarkReattach measures how long a cell that is older than 10,000 routes takes to be restored and
// added again, and then the first cell.
func BenchmarkReattach(b *testing.B) {
	in := start(b, 1, 1)
	restores := []func() node{in.backUp(0), in.backUp(1)}
	var workers sync.WaitGroup
	began := time.Now()
	for worker := range 40 {
		workers.Go(func() {
			for i := range 250 {
				topic := fmt.Sprint("t", worker, "-", i)
				in.at(0).do("PUT /v1/topics/"+topic+"/groups/g", `{"settings":{"maxDeliveries":7}}`)
				if r := in.at(0).do("POST /v1/topics/"+topic+"/move", `{"cell":1}`); r.status != 200 {
					b.Error(r.body)
					return
				}
			}
		})
	}
	workers.Wait()
	b.ReportMetric(time.Since(began).Seconds(), "s/moves")
	for cell, restore := range slices.Backward(restores) {
		began := time.Now()
		restore()
		b.ReportMetric(time.Since(began).Seconds(), fmt.Sprint("s/cell", cell))
		equal(b, "setting", in.at(0).group("t39-249", "g").Settings.MaxDeliveries, 7)
	}
}
