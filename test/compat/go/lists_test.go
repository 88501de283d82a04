package clients

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	goredis "github.com/redis/go-redis/v9"
)

// listQueue is a reliable queue in database 5. Producers push numbered jobs in transactions that also read, and workers move them to a
// second list with BLMOVE.
type listQueue struct {
	clients  []*goredis.Client
	next     atomic.Int64
	accepted sync.Map
	count    atomic.Int64
}

func (q *listQueue) produce(ctx context.Context, c *goredis.Client) {
	for ctx.Err() == nil {
		job := strconv.FormatInt(q.next.Add(1), 10)
		_, err := c.TxPipelined(context.WithoutCancel(ctx), func(p goredis.Pipeliner) error {
			p.LPush(ctx, "jobs", job)
			p.HIncrBy(ctx, "stats", "pushed", 1)
			p.LLen(ctx, "jobs")
			return nil
		})
		if err == nil {
			q.accepted.Store(job, true)
			q.count.Add(1)
		}
		<-time.After(5 * time.Millisecond)
	}
}

func (q *listQueue) work(ctx context.Context, c *goredis.Client) {
	for ctx.Err() == nil {
		if err := c.Do(context.WithoutCancel(ctx), "BLMOVE", "jobs", "done", "RIGHT", "LEFT", 0.25).Err(); err != nil && !errors.Is(err, goredis.Nil) {
			<-time.After(20 * time.Millisecond) // its node may be down
		}
	}
}

// TestListsThroughKills runs the queue with go-redis through every node while the leader is killed, and then all nodes. Each accepted job
// is moved exactly once. A client that is blocked on a follower does not notice the leader's death.
func TestListsThroughKills(t *testing.T) {
	if os.Getenv("TERCET_KILL_ALL") == "" {
		t.Skip("run by TestGoRedisLists of the parent module")
	}
	ctx := t.Context()
	q := new(listQueue)
	for i, addr := range nodes(t) {
		c := goredis.NewClient(&goredis.Options{Addr: addr, DB: 5, Protocol: 2 + i%2, MaxRetries: -1, ReadTimeout: time.Minute})
		defer c.Close()
		q.clients = append(q.clients, c)
	}
	blocked := make([]chan error, len(q.clients))
	load, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	for i, c := range q.clients {
		wg.Go(func() { q.produce(load, c) })
		wg.Go(func() { q.work(load, c) })
		blocked[i] = make(chan error, 1)
		go func() { blocked[i] <- c.BZPopMin(ctx, 0, fmt.Sprint("marker", i)).Err() }()
	}
	progress := func() {
		before := q.count.Load()
		until(t, "more jobs", func() bool { return q.count.Load() >= before+100 })
	}
	progress()
	killed := killLeader(t)
	progress()
	for i, c := range q.clients {
		if c.Options().Addr == killed {
			continue
		}
		until(t, "a marker", func() bool { return c.ZAdd(ctx, fmt.Sprint("marker", i), goredis.Z{Member: "m"}).Err() == nil })
		if err := <-blocked[i]; err != nil {
			t.Errorf("blocked on node %d through the election: %v", i, err)
		}
	}
	resp, err := http.Post(os.Getenv("TERCET_KILL_ALL"), "", nil)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	progress()
	stop()
	wg.Wait()

	c := q.clients[1]
	var done []string
	var pushed int
	until(t, "the remaining jobs", func() bool {
		if !errors.Is(c.LMove(ctx, "jobs", "done", "RIGHT", "LEFT").Err(), goredis.Nil) {
			return false
		}
		var errDone error
		done, errDone = c.LRange(ctx, "done", 0, -1).Result()
		pushed, err = c.HGet(ctx, "stats", "pushed").Int()
		return err == nil && errDone == nil
	})
	moved := map[string]bool{}
	for _, job := range done {
		moved[job] = true
	}
	if len(moved) != len(done) || len(done) != pushed {
		t.Errorf("%d jobs were pushed and %d moved, %d of them distinct", pushed, len(done), len(moved))
	}
	q.accepted.Range(func(job, _ any) bool {
		if !moved[job.(string)] {
			t.Errorf("job %s was accepted and is lost", job)
		}
		return true
	})
}
