//go:build !portable

package e2e

import (
	"context"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/cloudvolume"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// A coldBacklog is more messages than a node caches.
type coldBacklog struct {
	*volumeCluster
	received atomic.Int64 // bytes
}

// storeBacklog stores 900 MiB in batches of that many messages of 16 KiB, and then makes the volumes small.
func storeBacklog(tb testing.TB, batch int, header map[string]string) *coldBacklog {
	c := &coldBacklog{volumeCluster: startOnVolumes(tb, 6<<30)}
	bodies := randomBodies(batch, 16<<10)
	stop := callers(tb, c.Leader(), 16, func(ctx context.Context, client *harness.Client) {
		if _, answer := client.BatchWith(ctx, "backlog", bodies, func(int) map[string]string { return header }); answer.Outcome == harness.OK {
			c.published.Add(int64(batch) << 14)
		}
	})
	await(tb, "the backlog", &c.published, 900<<20)
	stop()
	c.WaitInSync(c.Zones()...)
	c.limit(cloudvolume.Small, c.Nodes...)
	return c
}

func await(tb testing.TB, what string, bytes *atomic.Int64, want int64) {
	tb.Helper()
	harness.Until(tb, 5*time.Minute, what, func() error {
		if n := bytes.Load(); n < want {
			return fmt.Errorf("%d of %d MiB", n>>20, want>>20)
		}
		return nil
	})
}

// drain starts consumers at the leader that receive 100 messages at a time.
func (c *coldBacklog) drain(consumers int) (stop func()) {
	header := map[string]string{"Accept": "application/vnd.tercet.batch", "Vqs-Max-Messages": "100", "Vqs-Visibility-Timeout-Seconds": "3600"}
	return callers(c.TB, c.Leader(), consumers, func(ctx context.Context, client *harness.Client) {
		answer := client.Do(ctx, http.MethodPost, "/api/v3/topic/backlog/consumer/g", header, nil)
		if answer.Outcome == harness.OK {
			c.received.Add(int64(len(answer.Body)))
		} else if answer.Status == http.StatusBadRequest {
			c.TB.Error(answer)
			<-ctx.Done()
		}
	})
}

func TestDrainingABacklogKeepsThreeCopies(t *testing.T) {
	testenv.Integration(t)
	c := storeBacklog(t, 64, nil)
	leader := c.Leader()
	publishes, watch := timedPublishers(t, leader, 1, randomBodies(1, 100), 10*time.Millisecond), watchHealth(t, leader)
	c.drain(16)
	await(t, "the consumers", &c.received, 450<<20) // three times what the volume reads while it is judged
	if h, l := watch(), publishes(); h.degraded > 0 || h.elections > 0 || l.failed > 0 {
		t.Fatalf("%+v, and %d failed publishes", h, l.failed)
	}

	slow := cloudvolume.Small
	slow.Latency = 100 * time.Millisecond
	c.limit(slow, leader)
	timedPublishers(t, leader, 1, randomBodies(1, 100), 10*time.Millisecond)
	c.awaitOut(leader)
}
