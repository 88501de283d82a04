//go:build integration

package cells

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

// excluding returns the settings of a group that excludes many deployments, with names of that length.
func excluding(count, length int) string {
	names := make([]string, count)
	for i := range names {
		names[i] = fmt.Sprintf(`"%0*d"`, length, i)
	}
	return `{"settings":{"maxDeliveries":9,"excludeDeployments":[` + strings.Join(names, ",") + `]}}`
}

func TestFullRouteCanStillBeChanged(t *testing.T) {
	in := start(t, 1, 1)
	root, groups := in.at(0), 0
	create := func(settings string) response {
		groups++
		return root.do(fmt.Sprint("PUT /v1/topics/t/groups/g", groups), settings)
	}
	for range limits.RouteBytesMax/(200*250*4/3) + 1 {
		r := create(excluding(200, 250))
		equal(t, r.body, r.status/100, 2)
	}
	root.refuses("precondition", "POST /v1/topics/t/move", `{"cell":1}`)
	for i := range 3 {
		root.ok(fmt.Sprint("DELETE /v1/topics/t/groups/g", groups-i), "")
	}
	root.move("t", 1)
	for _, size := range [][2]int{{200, 250}, {40, 250}, {8, 250}, {2, 250}, {0, 0}} {
		r := create(excluding(size[0], size[1]))
		for r.status/100 == 2 {
			r = create(excluding(size[0], size[1]))
		}
		contains(t, r.body, "bytes of a route")
	}
	root.refuses("group_not_found", fmt.Sprint("GET /v1/topics/t/groups/g", groups), "")
	equal(t, "a first receive", parse[wire.Error](root.receive("t", strings.Repeat("n", 50))).Code, "precondition")
	root.ok("POST /v1/topics/t/purge", "")
	root.move("t", 0)
	root.ok("DELETE /v1/topics/t/groups/g1", "")
	root.publish("t", "x")
	equal(t, "messages", root.consume("t", "new"), "x")
}

func TestSettingThatOneCellRefusesIsUndone(t *testing.T) {
	in := start(t, 1, 1)
	root, other := in.at(0), in.at(1)
	root.ok("PUT /v1/topics/t/groups/g", `{"settings":{"maxDeliveries":7,"excludeDeployments":["blue"]}}`)
	root.ok("POST /v1/topics/t/spread", "")
	other.publish("t", "skipped", "Vqs-Deployment-Id", "blue") // only this cell needs a cursor for the deployment
	other.publish("t", "read")
	equal(t, "messages", root.consume("t", "g"), "read")
	root.ok("PUT /v1/topics/t/groups/g", `{"settings":{"excludeDeployments":[]}}`)
	root.refuses("too_many_groups", "PUT /v1/topics/t/groups/g", excluding(limits.DeploymentsPerGroupMax, 4))
	in.cut(0, 1)
	for range 2 { // before and after the cell counts as down
		root.refuses("cell_unavailable", "PUT /v1/topics/t/groups/g", excluding(limits.DeploymentsPerGroupMax, 4))
		root.awaitUp(1)
	}
	in.Partition(nil)
	in.awaitAll()
	equal(t, "setting", root.group("t", "g").Settings.MaxDeliveries, 7)
	root.publish("t", "included", "Vqs-Deployment-Id", "0000")
	equal(t, "messages", root.consume("t", "g"), "included skipped")
}

func TestConcurrentFirstReceivesShareTheWritesOfARoute(t *testing.T) {
	const groups, routeBytes = 32, 4 * 200 * 250 * 4 / 3
	in := start(t, 1, 1)
	root := in.at(0)
	for i := range 4 {
		root.ok(fmt.Sprint("PUT /v1/topics/t/groups/large", i), excluding(200, 250))
	}
	root.move("t", 1)
	root.awaitDrained("t")
	root.publish("t", "x")
	logBytes := func() (n float64) {
		_, line, _ := strings.Cut(root.ok("GET /metrics", "").body, "\ntercet_wal_synced_bytes_total ")
		_, err := fmt.Sscan(line, &n)
		equal(t, "error", err, nil)
		return n
	}
	before, statuses := logBytes(), make([]int, groups)
	var receives sync.WaitGroup
	for i := range groups {
		receives.Go(func() { statuses[i] = root.receive("t", fmt.Sprint("g", i)).status })
	}
	receives.Wait()
	for _, status := range statuses {
		equal(t, "status", status, http.StatusOK)
	}
	if writes := (logBytes() - before) / routeBytes; writes > groups/2 {
		t.Fatalf("%d new groups wrote the route %.0f times", groups, writes)
	}
}

// BenchmarkGroups measures first receives in a moved topic, until it has as many groups as it can:
// from 64 clients at once, and the last 32 one by one.
func BenchmarkGroups(b *testing.B) {
	const clients, last = 64, 32
	in := start(b, 1, 1)
	in.at(0).ok("PUT /v1/topics/t", "{}")
	in.at(0).move("t", 1)
	var next, failed atomic.Int64
	create := func(i int64) {
		if in.at(1).receive("t", fmt.Sprint("group-", i)).status != http.StatusNoContent {
			failed.Add(1)
		}
	}
	var workers sync.WaitGroup
	began := time.Now()
	for range clients {
		workers.Go(func() {
			for i := next.Add(1); i <= limits.GroupsPerTopicMax-last; i = next.Add(1) {
				create(i)
			}
		})
	}
	workers.Wait()
	b.ReportMetric(time.Since(began).Seconds(), "s/all")
	began = time.Now()
	for range last {
		create(next.Add(1))
	}
	b.ReportMetric(float64(time.Since(began).Milliseconds())/last, "ms/last")
	equal(b, "failed receives", failed.Load(), 0)
	equal(b, "one more", parse[wire.Error](in.at(1).receive("t", "more")).Code, "too_many_groups")
	began = time.Now()
	in.at(0).move("t", 0)
	b.ReportMetric(time.Since(began).Seconds(), "s/move")
}
