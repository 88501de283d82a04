// Command gojobs has the Go clients of `tercet-peers workers`: Tercet's and River's. ../workers.go describes the arguments.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

type payload struct {
	Text string `json:"text"`
}

// A queue encodes and decodes each payload as JSON.
type queue interface {
	send(ctx context.Context, p payload) error
	sendBatch(ctx context.Context, p payload, count int) error
	// work handles a backlog, which a peer stores first.
	work(ctx context.Context, p payload, backlog, concurrency int, handled func()) error
}

func main() {
	if len(os.Args) < 7 {
		log.Fatal("usage: gojobs URL QUEUE BYTES CONCURRENCY WARMUP TOTAL [BATCH]")
	}
	var numbers [5]int
	for i, text := range os.Args[3:] {
		numbers[i] = must(strconv.Atoi(text))
	}
	ctx, url, p := context.Background(), os.Args[1], payload{strings.Repeat("x", numbers[0])}
	concurrency, warmup, total, batch := numbers[1], numbers[2], numbers[3], numbers[4]
	var q queue
	if strings.HasPrefix(url, "postgres:") {
		q = openRiver(ctx, url)
	} else {
		q = openTercet(url, os.Args[2])
	}
	var done atomic.Int64
	count := func(jobs int) {
		now := int(done.Add(int64(jobs)))
		for _, mark := range [...]int{warmup, total} {
			if now >= mark && now-jobs < mark {
				fmt.Println(now)
			}
		}
	}
	send := func() {
		for ; int(done.Load()) < total; count(batch) {
			if batch == 1 {
				check(q.send(ctx, p))
			} else {
				check(q.sendBatch(ctx, p, batch))
			}
		}
	}
	if batch == 0 {
		check(q.work(ctx, p, total, concurrency, func() { count(1) }))
	} else {
		for range concurrency {
			go send()
		}
	}
	time.Sleep(time.Hour) // the runner reads this process's CPU time, and then ends it
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
