//go:build integration && !portable

package memory

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
)

// fillMembers adds n members with the scores 0 to n-1. n is a multiple of 500.
func (v valkey) fillMembers(key string, n int, padding string) {
	v.fill(n/500, func(i int) []string {
		add := []string{"ZADD", key}
		for j := 500 * i; j < 500*(i+1); j++ {
			add = append(add, strconv.Itoa(j), strconv.Itoa(j)+padding)
		}
		return add
	})
}

// drain pops all n elements of a key, each of which has width items in a reply.
func (v valkey) drain(pop, key string, n, width int) {
	v.Helper()
	const count = 20_000
	for ; n > 0; n -= count {
		r, err := v.conn.Do(pop, key, strconv.Itoa(count))
		v.must(err)
		if r.Text != strconv.Itoa(min(n, count)*width) {
			v.Fatalf("%s with %d elements left: %s", pop, n, r.Text)
		}
	}
	v.want(":0", "EXISTS", key)
}

func TestRemovalsOfLongElements(t *testing.T) {
	l := start(t, 512)
	v := l.dial(l.cluster.Leader())
	v.fill(2000, func(int) []string { return []string{"RPUSH", "list", "short"} })
	v.fillList("list", 200)
	v.want(":2000", "LREM", "list", "0", "short")
	v.drain("LPOP", "list", 200_000, 1)
	v.fillMembers("z", 240_000, strings.Repeat("m", 1000))
	v.want(":125000", "ZREMRANGEBYRANK", "z", "0", "124999")
	v.drain("ZPOPMIN", "z", 115_000, 2)
	l.logPeaks("at the end")
}

func TestRemovalOfMillionsOfMembers(t *testing.T) {
	const half = 1_500_000
	l := start(t, 512)
	v := l.dial(l.cluster.Leader())
	v.fillMembers("z", 2*half, "")
	v.want(fmt.Sprint(":", half+1), "ZREMRANGEBYSCORE", "z", "0", fmt.Sprint(half))
	v.want(":1", "ZADD", "z", "7", "7")
	l.restart()
	v = l.dial(l.cluster.Leader())
	v.want("$-1", "ZSCORE", "z", "8")
	v.want("$7", "EVAL", "redis.call('ZADD', KEYS[1], 9, 9) return redis.call('ZSCORE', KEYS[1], 7)", "1", "z")
	v.want(fmt.Sprint(":", half+1), "ZCARD", "z")
}
