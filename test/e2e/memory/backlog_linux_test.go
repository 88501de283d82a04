//go:build integration && !portable

package memory

import (
	"flag"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/test/harness"
)

var (
	scale = flag.Int("scale", 0, "multiplies the backlogs (default 1, and 10 in a campaign)")
	nodes = flag.Int("nodes", 1, "nodes that hold the backlogs")
)

func scaled(n int) int { return n * max(*scale, harness.Scale(1, 10)) }

// queue is a topic "t" with the groups "0", "1" and so on.
type queue struct {
	limited
	client *api.Client
	groups int
}

func startQueue(t *testing.T, groups int, settings string, args ...string) queue {
	return startWith(t, args, slices.Repeat([]int64{512}, *nodes)...).newQueue(groups, settings)
}

func (l limited) newQueue(groups int, settings string) queue {
	admin := l.cluster.Leader().NewClient()
	defer admin.Close()
	for g := range groups {
		body := strings.NewReader(`{"settings":` + settings + `}`)
		if a := admin.Do(l.Context(), http.MethodPut, fmt.Sprint("/v1/topics/t/groups/", g), nil, body); a.Status != http.StatusOK {
			l.Fatal(a)
		}
	}
	client, err := api.New(api.Options{Servers: []string{l.cluster.Leader().URL()}})
	l.must(err)
	l.Cleanup(client.Close)
	return queue{l, client, groups}
}

func withKey(key int) api.Message { return api.Message{Header: api.WithKey(nil, strconv.Itoa(key))} }

// publish sends n messages of 100 bytes. Here and in consume, n is a multiple of 100.
func (q queue) publish(n int, message func(i int) api.Message) {
	q.each(n/100, func(i int) error {
		batch := make([]api.Message, 100)
		for j := range batch {
			batch[j] = message(100*i + j)
			batch[j].Body = make([]byte, 100)
		}
		_, _, err := q.client.SendBatch(q.Context(), "t", batch, api.Default)
		return err
	})
}

func (q queue) receive(group string, lease time.Duration) ([]*api.Delivery, error) {
	response, err := q.client.Receive(q.Context(), "t", group, api.ReceiveOptions{Max: 100, Visibility: lease})
	if err != nil {
		return nil, err
	}
	return response.All()
}

// consume receives n messages in each group, and acknowledges them unless their leases are to expire.
func (q queue) consume(n int, expire bool) {
	q.each(q.groups*n/100, func(i int) error {
		group, lease := strconv.Itoa(i%q.groups), time.Hour
		if expire {
			lease = time.Second
		}
		ds, err := q.receive(group, lease)
		if err == nil && len(ds) != 100 {
			err = fmt.Errorf("receive %d got %d messages", i, len(ds))
		}
		if err != nil || expire {
			return err
		}
		var receipts []string
		for _, d := range ds {
			receipts = append(receipts, d.Receipt)
		}
		return q.client.AcknowledgeAll(q.Context(), "t", group, receipts)
	})
}

func TestOrderedBacklog(t *testing.T) {
	q := startQueue(t, 4, `{"ordered":true}`)
	q.publish(scaled(800_000), withKey)
	q.restart()
	q.consume(10_000, false)
	q.logPeaks("after consuming")
	q.cluster.EqualHashes()
}

func TestFairGroupSeesBehindOneKey(t *testing.T) {
	q := startQueue(t, 2, `{"fair":true}`)
	q.publish(1_000_000, func(int) api.Message { return withKey(0) })
	id, _, err := q.client.Send(t.Context(), "t", api.Message{Body: []byte("x"), Header: api.WithKey(nil, "other")}, api.Default)
	q.must(err)
	q.restart()
	ds, err := q.receive("0", time.Hour)
	q.must(err)
	if len(ds) < 2 || ds[1].ID != id {
		t.Errorf("the other key's message is not the second of %d", len(ds))
	}
}

// Each key gets a turn, an empty token bucket and a waiting retry.
func TestStateOfManyKeys(t *testing.T) {
	q, keys := startQueue(t, 2, `{"fair":true,"keyRate":"1/h"}`), scaled(50_000)
	q.publish(2*keys, func(i int) api.Message { return withKey(i % keys) })
	q.consume(keys, true)
	q.restart()
	if ds, err := q.receive("0", time.Hour); err != nil || len(ds) > 0 {
		t.Errorf("%d messages passed empty buckets: %v", len(ds), err)
	}
}

func TestWaitingRetries(t *testing.T) {
	q, n := startQueue(t, 10, `{}`), scaled(100_000)
	q.publish(n, func(int) api.Message { return api.Message{} })
	q.consume(n, true)
	q.restart()
	q.consume(1000, false)
}

func TestDelayedMessagesWithIdempotencyKeys(t *testing.T) {
	q := startQueue(t, 1, `{}`)
	q.publish(scaled(800_000), func(i int) api.Message { return api.Message{Key: strconv.Itoa(i), Delay: time.Hour} })
	q.restart()
	q.publish(10_000, func(i int) api.Message { return api.Message{Key: strconv.Itoa(80 * i)} })
	if ds, err := q.receive("0", time.Hour); err != nil || len(ds) > 0 {
		t.Errorf("%d duplicates were delivered: %v", len(ds), err)
	}
}

func TestAllLeasesThatANodeAllows(t *testing.T) {
	const groups, entries = 39, 100_000
	l := start(t, 512)
	v := l.dial(l.cluster.Leader())
	v.fill(entries, func(int) []string { return []string{"XADD", "s", "*", "f", "v"} })
	v.fill(groups, func(g int) []string { return []string{"XGROUP", "CREATE", "s", strconv.Itoa(g), "0"} })
	for i := range groups * entries / 10_000 {
		v.want("*1", "XREADGROUP", "GROUP", strconv.Itoa(i%groups), "c", "COUNT", "10000", "STREAMS", "s", ">")
	}
	l.restart()
	l.dial(l.cluster.Leader()).want(":100000", "XGROUP", "DELCONSUMER", "s", "0", "c")
}

func TestKeysBeyondMemory(t *testing.T) {
	l, n, value := start(t, 512), scaled(600_000), strings.Repeat("v", 1000)
	l.dial(l.cluster.Leader()).fill(n, func(i int) []string { return []string{"SET", strconv.Itoa(i), value} })
	l.restart()
	l.dial(l.cluster.Leader()).want(fmt.Sprint(":", n), "DBSIZE")
}
