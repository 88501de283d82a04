package bench

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/test/harness"
)

func TestSyncDelayShowsInTheMetrics(t *testing.T) {
	t.Parallel()
	const delay = 300 * time.Millisecond
	n := harness.Start(t, harness.Options{Nodes: 1, SlowDisks: true}).Nodes[0]
	api := n.NewClient()
	defer api.Close()
	meanSync := func() time.Duration {
		before, err := new(bench.Subject).ReadCounters(t.Context(), n.HTTP)
		if err != nil {
			t.Fatal(err)
		}
		if answer := api.Do(t.Context(), "POST", "/api/v3/topic/t", nil, strings.NewReader("x")); answer.Outcome != harness.OK {
			t.Fatal(answer)
		}
		after, err := new(bench.Subject).ReadCounters(t.Context(), n.HTTP)
		if err != nil {
			t.Fatal(err)
		}
		return time.Duration(after.Sub(before).SyncSeconds / after.Sub(before).Syncs * float64(time.Second))
	}
	for _, set := range []time.Duration{delay, 0} {
		n.SetSyncDelay(set)
		harness.Until(t, 5*time.Second, fmt.Sprint("syncs with a delay of ", set), func() error {
			if took := meanSync(); took >= delay != (set == delay) {
				return fmt.Errorf("a sync takes %v", took)
			}
			return nil
		})
	}
}
