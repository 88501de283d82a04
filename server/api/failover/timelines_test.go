package failover

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// TestTimelines checks the choice of nodes against the timelines that all clients share.
func TestTimelines(t *testing.T) {
	var file struct {
		Nodes []struct {
			Name, InUse, Outage string
			Nodes, Copies       []string
			Changes             map[int]map[string]string
			Errors              []int
			Send                bool
			Ticks, Probes       int
		}
	}
	data, err := os.ReadFile("../../../clients/testdata/timelines.json")
	if err == nil {
		err = json.Unmarshal(data, &file)
	}
	if err != nil || len(file.Nodes) == 0 {
		t.Fatalf("%d timelines: %v", len(file.Nodes), err)
	}
	withCluster := strings.NewReplacer("leader", leader, "follower", follower).Replace
	for _, timeline := range file.Nodes {
		run(t, timeline.Name, withCluster(strings.Join(timeline.Nodes, ",")), func(w *world) {
			w.PreferLeader()
			var left atomic.Bool
			watch := Watch{Left: func() { left.Store(true) }, GiveUp: func(error) {}}
			if timeline.Send {
				watch.Stalled, watch.StallAfter = watch.Left, 5*time.Second
			}
			request := w.Current().Begin(watch)
			defer func() { request.End() }()
			var copies []string
			time.Sleep(tick / 2)
			for at := 1; at <= timeline.Ticks; at++ {
				for node, state := range timeline.Changes[at] {
					w.set(node, withCluster(state))
				}
				time.Sleep(tick)
				synctest.Wait()
				switch wasLeft := left.Swap(false); {
				case wasLeft:
					copies = append(copies, fmt.Sprint(at, " ", w.Current().URL.Host))
				case slices.Contains(timeline.Errors, at):
					w.Current().Leave()
				default:
					continue
				}
				request.End()
				request = w.Current().Begin(watch)
			}
			w.at(timeline.InUse)
			outage := ""
			if timeline.Outage != "" {
				outage = timeline.Outage + " is not ready: no quorum"
			}
			wrongProbes := timeline.Probes != 0 && w.probed() != timeline.Probes
			if !slices.Equal(copies, timeline.Copies) || w.Outage() != outage || wrongProbes {
				w.Errorf("copies %q, outage %q, %d probes; want %+v", copies, w.Outage(), w.probed(), timeline)
			}
		})
	}
}
