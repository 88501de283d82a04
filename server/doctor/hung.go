package doctor

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

const (
	// hungAfterMin keeps a short --stuck-after from reporting every running handler.
	hungAfterMin = time.Minute
	hungTimeout  = 5 * time.Second
)

// gatherHung finds the old groups whose handlers do not finish. One that cannot be read keeps its general finding.
func (f *Facts) gatherHung(ctx context.Context, c *api.Client, stuckAfter time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, hungTimeout)
	defer cancel()
	f.hung = map[[2]string]api.GroupActivity{}
	var mu sync.Mutex
	var workers errgroup.Group
	workers.SetLimit(concurrentRequests)
	for _, g := range f.OldGroups {
		if g.Inflight == 0 {
			continue
		}
		workers.Go(func() error {
			if a, err := c.GroupActivity(ctx, g.Topic, g.Name); err == nil && isHung(&a, stuckAfter) {
				mu.Lock()
				defer mu.Unlock()
				f.hung[[2]string{g.Topic, g.Name}] = a
			}
			return nil
		})
	}
	_ = workers.Wait() // none fails
}

func isHung(a *api.GroupActivity, stuckAfter time.Duration) bool {
	return a.State == "stalled" && a.Inflight > 0 || a.OldestRunning.Seconds >= max(stuckAfter, hungAfterMin).Seconds()
}

// hungHandlers says which of a group's handlers does not finish, or returns "".
func (f *Facts) hungHandlers(g *wire.Group) (problem, fix string) {
	a, hung := f.hung[[2]string{g.Topic, g.Name}]
	if !hung {
		return "", ""
	}
	m := &a.OldestRunning
	problem = fmt.Sprintf("none of its messages in flight (%d) was acknowledged in the last minute", a.Inflight)
	if m.MessageID != "" {
		problem = fmt.Sprintf("message %s has been running for %s", m.MessageID, time.Duration(m.Seconds)*time.Second)
	}
	if m.Consumer != "" {
		problem += fmt.Sprintf(" on %q", m.Consumer)
	}
	if m.Valkey {
		return problem, "find what the consumer waits for; if it is gone, claim its messages with XAUTOCLAIM"
	}
	return problem, "find what the handler waits for, give it a time limit, and restart its process; " +
		"more workers help only if the job normally takes this long"
}
