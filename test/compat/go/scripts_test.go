package clients

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	goredis "github.com/redis/go-redis/v9"
)

// TestScriptsThroughLeaderKill runs go-redis's Script helper on every node while the leader is killed and restarted. The script
// writes two keys, which must agree afterwards and hold every acknowledged call once.
func TestScriptsThroughLeaderKill(t *testing.T) {
	if testing.Short() {
		t.Skip("kills the leader a second time")
	}
	ctx := t.Context()
	push := goredis.NewScript(`local n = redis.call('rpush', KEYS[1], ARGV[1]) redis.call('xadd', KEYS[1] .. ':events', '*', 'n', n) return n`)
	const key = "{scripts}"
	var (
		acknowledged sync.Map // the value, by its place in the list
		stop         atomic.Bool
		wg           sync.WaitGroup
		all          []goredis.UniversalClient
	)
	calls := make([]atomic.Int64, len(nodes(t)))
	for i, addr := range nodes(t) {
		o := goRedisOption(addr)
		o.MaxRetries = -1
		var c goredis.UniversalClient = goredis.NewClient(o.Simple())
		if inCluster {
			o.Addrs = nodes(t)
			c = goredis.NewClusterClient(o.Cluster())
		}
		defer c.Close()
		all = append(all, c)
		wg.Go(func() {
			for n := 0; !stop.Load(); n++ {
				value := fmt.Sprint(i, "-", n)
				if place, err := push.Run(ctx, c, []string{key}, value).Int(); err == nil {
					if other, taken := acknowledged.Swap(place, value); taken {
						t.Errorf("%s and %s were both given place %d", value, other, place)
					}
					calls[i].Add(1)
				}
			}
		})
	}
	defer wg.Wait()
	defer stop.Store(true)
	everyNodeServes := func() {
		for i := range calls {
			from := calls[i].Load()
			until(t, fmt.Sprint("scripts through node ", i+1), func() bool { return calls[i].Load() >= from+20 })
		}
	}
	everyNodeServes()
	killLeader(t)
	everyNodeServes()
	stop.Store(true)
	wg.Wait()
	list, err := all[0].LRange(ctx, key, 0, -1).Result()
	if events := all[0].XLen(ctx, key+":events").Val(); err != nil || int(events) != len(list) {
		t.Fatalf("%d elements and %d events: %v", len(list), events, err)
	}
	for place, value := range acknowledged.Range {
		if place.(int) > len(list) || list[place.(int)-1] != value {
			t.Errorf("%s is not at place %d", value, place)
		}
	}
}
