package push

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/semaphore"

	"tercet.dev/tercet/engine/proto"
)

// A busyLeader answers no query.
type busyLeader struct {
	Backend
	asked *atomic.Int64
}

func (b busyLeader) Query(ctx context.Context, _ proto.Query) (proto.Answer, error) {
	b.asked.Add(1)
	<-ctx.Done()
	return proto.Answer{}, ctx.Err()
}

func TestWorkersOfAPrefixStartAFewAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		life, end := context.WithCancel(t.Context())
		leader := busyLeader{asked: new(atomic.Int64)}
		d := &Dispatcher{log: hclog.NewNullLogger(), life: life, backend: leader, starting: semaphore.NewWeighted(startingMax)}
		sub := &Subscription{ID: "s", Topic: "t*", Group: "g"}
		p := &plan{topics: map[string][]string{}, settings: map[groupKey]*groupSettings{}}
		for i := range 1000 {
			topic := fmt.Sprintf("t%04d", i)
			p.topics[sub.ID], p.settings[groupKey{topic, "g"}] = append(p.topics[sub.ID], topic), new(groupSettings)
		}
		d.setWorkers(&runner{sub: sub.target(), workers: map[string]*topicWorker{}, ctx: life}, p)
		synctest.Wait()
		if asked := leader.asked.Load(); asked != startingMax {
			t.Errorf("%d queries at once", asked)
		}
		end()
		d.loop.Wait()
	})
}
