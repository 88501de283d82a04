package jobqueues

import (
	"flag"
	"fmt"
	"strconv"
	"sync"
	"testing"
)

var benchKeys = flag.Int("keys", 100_000, "number of keys in BenchmarkSearch")

// BenchmarkSearch measures one search without its pauses, among strings of 100 bytes.
func BenchmarkSearch(b *testing.B) {
	r, value := newRig(b), fmt.Sprintf("%0100d", 0)
	r.inParallel(*benchKeys/250, func(batch int) {
		set := []string{"mset"}
		for i := range 250 {
			set = append(set, "session:"+strconv.Itoa(batch*250+i), value)
		}
		r.do(set...)
	})
	for b.Loop() {
		if !r.search.scan(func() bool { return true }) {
			b.Fatal("the search has failed")
		}
	}
}

// BenchmarkCount measures one count of 10,000 queues of BullMQ, each with three waiting jobs.
func BenchmarkCount(b *testing.B) {
	const queues = 10_000
	r := newRig(b)
	r.inParallel(queues, func(i int) {
		root := "bull:" + strconv.Itoa(i)
		r.do("hset", root+":meta", "opts.maxLenEvents", "10000")
		r.do("lpush", root+":wait", "1", "2", "3")
		for _, id := range []string{":1", ":2", ":3"} {
			r.do("hset", root+id, "timestamp", "1799999940000", "opts", `{"attempts":0}`, "data", "{}")
		}
	})
	r.search.scan(func() bool { return true })
	for b.Loop() {
		if n := len(r.count(noon).queues); n != queues {
			b.Fatalf("%d queues", n)
		}
	}
}

func (r *rig) inParallel(n int, do func(i int)) {
	const writers = 32
	var wg sync.WaitGroup
	for first := range writers {
		wg.Go(func() {
			for i := first; i < n; i += writers {
				do(i)
			}
		})
	}
	wg.Wait()
}
