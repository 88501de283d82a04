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

// metric returns the sum of a metric over the first nodes of all cells.
func (in *installation) metric(name string) (sum float64) {
	for cell := range in.cells {
		_, line, _ := strings.Cut(in.at(cell).ok("GET /metrics", "").body, "\n"+name+" ")
		var n float64
		_, err := fmt.Sscan(line, &n)
		equal(in.t, name, err, nil)
		sum += n
	}
	return sum
}

const logBytes, cpuSeconds = "tercet_wal_synced_bytes_total", "process_cpu_seconds_total"

func TestGroupIsWrittenWithoutTheOthers(t *testing.T) {
	const large, largeBytes = 8, 200 * 250 * 4 / 3
	in := start(t, 1, 1)
	root, other := in.at(0), in.at(1)
	for i := range large {
		root.ok(fmt.Sprint("PUT /v1/topics/t/groups/large", i), excluding(200, 250))
	}
	root.move("t", 1)
	root.awaitDrained("t")
	root.publish("t", "x")
	before, statuses := in.metric(logBytes), make([]int, 16)
	var receives sync.WaitGroup
	for i := range statuses {
		receives.Go(func() { statuses[i] = in.at(i%2).receive("t", fmt.Sprint("g", i)).status })
	}
	receives.Wait()
	for _, status := range statuses {
		equal(t, "status", status, http.StatusOK)
	}
	other.ok("PATCH /v1/topics/t/groups/g0", `{"maxDeliveries":3}`)
	other.ok("DELETE /v1/topics/t/groups/g1", "")
	if written := in.metric(logBytes) - before; written > 2*large*largeBytes {
		t.Fatalf("the cells wrote %.0f bytes, more than the other groups once in each", written)
	}

	in.restart(0)
	in.Kill(other.Node)
	root.ok("POST /v1/cells/1/remove?force=true", "")
	equal(t, "groups", parse[wire.Topic](root.ok("GET /v1/topics/t", "")).Groups, large+len(statuses)-1)
	equal(t, "setting", root.group("t", "g0").Settings.MaxDeliveries, 3)
}

// BenchmarkFirstReceives measures 2,000 first receives in a moved topic, one at a time, in two halves.
func BenchmarkFirstReceives(b *testing.B) {
	in := start(b, 1, 1)
	in.at(0).ok("PUT /v1/topics/t", "{}")
	in.at(0).move("t", 1)
	for _, half := range []string{"first", "second"} {
		cpu, written := in.metric(cpuSeconds), in.metric(logBytes)
		for i := range 1000 {
			equal(b, "status", in.at(i%2).receive("t", fmt.Sprint(half, i)).status, http.StatusNoContent)
		}
		b.ReportMetric(in.metric(cpuSeconds)-cpu, "cpu-s/"+half)
		b.ReportMetric((in.metric(logBytes)-written)/1e6, "MB/"+half)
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
