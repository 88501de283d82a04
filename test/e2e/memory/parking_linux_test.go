//go:build integration && !portable

package memory

import (
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

func TestMillionExpireUndelivered(t *testing.T) {
	const n = 1_000_000
	endpoint := httptest.NewServer(nil)
	defer endpoint.Close()
	q := startQueue(t, 1, `{}`, "--virtual-clock", "--push-allow", "127.0.0.0/8")
	_, err := q.client.CreateSubscription(t.Context(), wire.Subscription{Topic: "t", ConsumerGroup: "0", URL: endpoint.URL, Park: settings.On, Paused: true}, false)
	q.must(err)
	q.publish(n, func(int) api.Message { return api.Message{} })
	q.logPeaks("after publishing")
	q.must(q.client.AdvanceClock(t.Context(), 25*time.Hour))
	parked, err := q.cluster.Leader().Status()
	q.must(err)
	harness.Until(t, time.Minute, "a checkpoint to copy the dead letters", func() error {
		metrics, err := q.cluster.Leader().Metrics()
		_, value, _ := strings.Cut(metrics, "\ntercet_checkpoint_index ")
		var index float64
		_, _ = fmt.Sscan(value, &index)
		if err == nil && uint64(index) < parked.AppliedIndex {
			err = fmt.Errorf("the last is of entry %v", index)
		}
		return err
	})
	q.restart()
	if g, err := q.client.Group(t.Context(), "t", "0"); err != nil || g.Parked != n || g.Lost > 0 {
		t.Errorf("%d parked and %d lost: %v", g.Parked, g.Lost, err)
	}
}
