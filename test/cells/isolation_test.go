//go:build integration

package cells

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/cellhttp"
)

func TestOwnClientsPublishWithoutTheFirstCell(t *testing.T) {
	in := start(t, 1, 1, 1)
	root, other := in.at(0), in.at(1)
	for _, topic := range []string{"moved", "spread"} {
		root.cli("", "send "+topic+" 0")
		root.consume(topic, "g")
	}
	root.move("moved", 2)
	root.ok("POST /v1/topics/spread/spread", "")
	in.Kill(root.Node)
	other.awaitUp(2)
	for _, topic := range []string{"moved", "spread"} {
		other.cli("", "send "+topic+" 1")
		other.cli("2\n3\n4\n", "send --jsonl "+topic)
		other.refuses("cell_unavailable", "POST /api/v3/topic/"+topic, "5", wire.HeaderIdempotencyKey, "unmarked")
		equal(t, topic, other.consume(topic, "g"), "1 2 3 4")
	}
}

//tier:processes
func TestGeneratedKeyIsStoredOnce(t *testing.T) {
	in := start(t, 1, 1, 1)
	in.at(0).ok("PUT /v1/topics/t/groups/g", "{}")
	in.at(0).ok("POST /v1/topics/t/spread", "")
	attempt := func(cell int, key string, first bool) {
		in.at(cell).publish("t", "x", wire.HeaderIdempotencyKey, key, cellhttp.HeaderFirstAttempt, strconv.FormatBool(first))
	}
	var keys []string
	for i := range 18 { // in half of the cases, the retry overtakes the first attempt
		keys = append(keys, cellhttp.GenerateKey())
		attempt(i%3, keys[i], i < 9)
		attempt(i/3%3, keys[i], i >= 9)
		equal(t, "messages", in.at(0).consume("t", "g"), "x")
	}

	// The client loses the response of cell 1, and tries cell 2.
	lossy := httptest.NewServer(&httputil.ReverseProxy{
		Rewrite:        func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "http", Host: in.at(1).HTTP}) },
		ModifyResponse: func(*http.Response) error { return errors.New("the response is lost") },
	})
	defer lossy.Close()
	in.at(2).cli("1\n2\n", "send t --jsonl --server "+lossy.URL+","+in.at(2).URL())
	equal(t, "messages", in.at(0).consume("t", "g"), "1 2")

	in.Kill(in.at(1).Node)
	in.at(0).awaitUp(2)
	attempt(0, keys[2], false)
	in.at(0).refuses("cell_unavailable", "POST /api/v3/topic/t", "x", wire.HeaderIdempotencyKey, keys[1])
	in.Start(in.at(1).Node)
	in.awaitAll()
	in.at(0).move("t", 1)
	for i, key := range keys {
		attempt(i%3, key, i >= 9)
	}
	equal(t, "duplicates", in.at(0).consume("t", "g"), "")
}

//tier:processes
func TestConcurrencyLimitHoldsWithoutAnIdleCell(t *testing.T) {
	in := start(t, 1, 1, 1)
	root, other := in.at(0), in.at(1)
	for _, topic := range []string{"moved", "spread", "leased"} {
		root.ok("PUT /v1/topics/"+topic+"/groups/g", `{"settings":{"maxConcurrency":1}}`)
		root.publish(topic, "old")
	}
	receive := func(n node, topic string) int {
		return n.do("POST /api/v3/topic/"+topic+"/consumer/g", "", "Accept", "multipart/mixed").status
	}
	root.consume("moved", "g")
	root.move("moved", 1)
	for _, topic := range []string{"spread", "leased"} {
		root.ok("POST /v1/topics/"+topic+"/spread", "")
		root.consume(topic, "g")
	}
	root.publish("leased", "held")
	equal(t, "receive", receive(root, "leased"), http.StatusOK)

	in.cut(0, 1, 2)
	root.awaitUp(1)
	other.awaitUp(2)
	for _, topic := range []string{"moved", "spread"} {
		other.publish(topic, "a")
		other.publish(topic, "b")
		equal(t, topic, other.consume(topic, "g"), "a b")
	}
	other.publish("leased", "over the limit")
	equal(t, "beside a lease in the other cell", receive(other, "leased"), http.StatusServiceUnavailable)
	root.publish("spread", "over the limit")
	equal(t, "on the smaller side", receive(root, "spread"), http.StatusServiceUnavailable)
}

func TestLimitedPushGoesOnWithoutAnIdleCell(t *testing.T) {
	in := start(t, 1, 1)
	root, other := in.at(0), in.at(1)
	var pushed atomic.Int64
	endpoint := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		other.do("DELETE /api/v3/topic/t/consumer/g/lease/"+url.PathEscape(r.Header.Get("Ce-Vqsreceipthandle")), "")
		pushed.Add(1)
	}))
	defer endpoint.Close()
	root.ok("POST /v1/subscriptions", `{"topic":"t","consumerGroup":"g","maxConcurrency":1,"url":"`+endpoint.URL+`"}`)
	root.publish("t", "old")
	in.until("the first push", func() error { return differs(root.group("t", "g").Acknowledged, 1) })
	root.move("t", 1)
	in.Kill(root.Node)
	other.publish("t", "new")
	in.until("the second push", func() error { return differs(pushed.Load(), 2) })
}

func TestPublishesLeaveAFullCell(t *testing.T) {
	in := start(t, 1, 1)
	root := in.at(0)
	root.publish("old", "a")
	root.ok("PUT /v1/topics/ordered/groups/g", `{"settings":{"ordered":true}}`)
	in.Kill(root.Node)
	in.full[root.ID] = true
	in.Start(root.Node)
	in.awaitAll()
	in.until("the cell to be full", func() error {
		return cmp.Or(differs(root.do("POST /api/v3/topic/probe", "x").status, http.StatusTooManyRequests),
			differs(parse[wire.Cells](root.ok("GET /v1/cells", "")).Cells[0].Load.Disk, 1))
	})
	root.ok("PATCH /v1/cells", `{"enabled":true}`)
	root.publish("old", "b")
	root.cli("", "send new c")
	equal(t, "messages", root.consume("old", "g")+root.consume("new", "g"), "a bc")
	root.refuses("precondition", "POST /v1/topics/new/move", `{"cell":0}`)
	root.refuses("disk_full", "POST /api/v3/topic/ordered", "x")
	contains(t, root.cli("", "cell list"), "delivers by key")
}

func TestManySmallTopicsAreBalanced(t *testing.T) {
	in := start(t, 1, 1)
	root := in.at(0)
	root.ok("PATCH /v1/cells", `{"enabled":true,"cpu":1,"disk":1,"logBytesPerSecond":1000000,"windowSeconds":5}`)
	var stop atomic.Bool
	var load sync.WaitGroup
	defer func() { stop.Store(true); load.Wait() }()
	for i := range 40 { // together 2 MB/s
		load.Go(func() {
			for tick := time.Tick(500 * time.Millisecond); !stop.Load(); <-tick {
				root.do(fmt.Sprint("POST /api/v3/topic/t", i), strings.Repeat("x", 25_000))
			}
		})
	}
	in.until("two topics to move in one window", func() error {
		var times []time.Time
		for _, r := range parse[wire.TopicRoutes](root.ok("GET /v1/routes", "")).Routes {
			if at, err := time.Parse(time.RFC3339, r.ChangedAt); err == nil {
				if slices.ContainsFunc(times, func(other time.Time) bool { return at.Sub(other).Abs() < 5*time.Second }) {
					return nil
				}
				times = append(times, at)
			}
		}
		return fmt.Errorf("moves at %v", times)
	})
}
