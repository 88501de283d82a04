package bench

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"tercet.dev/tercet/bench/internal/drain"
	"tercet.dev/tercet/internal/limits"
)

const (
	// drainRounds is the number of turns of pollers and of pushes, which share the workload's duration.
	drainRounds = 3
	// drainMessagesMax and drainBytesMax bound the backlog.
	drainMessagesMax = 100_000
	drainBytesMax    = 100 << 20
)

// drainRows stores a backlog, and drains it by polling and by push in turn. It returns the median turn of each, at each concurrency.
func drainRows(ctx context.Context, leader SubjectNode, w Workload, concurrencies []int, progress func(published, acknowledged int64)) ([]QueueRow, error) {
	fill := Workload{Topic: "push-backlog", Publishers: 4, Size: w.Size, Retention: limits.RetentionDefault, Seed: w.Seed,
		Batch:    min(max(limits.BatchBytesMax/(w.Size+128), 1), limits.BatchMessagesMax),
		Messages: int64(min(drainMessagesMax, drainBytesMax/max(w.Size, 1)))}
	stored, err := runPrepared(ctx, fill, &HTTPDriver{Addrs: []string{leader.HTTP}, Workload: fill}, Hooks{Progress: progress})
	if err != nil {
		return nil, err
	}
	var rows []QueueRow
	for at, concurrency := range concurrencies {
		var turns [2][]QueueRow
		for i := range 2 * drainRounds {
			way := (i + i/2) % 2 // each round reverses the order
			turn := drain.Turn{Server: "http://" + leader.HTTP, Topic: fill.Topic, Group: fmt.Sprintf("g-%d-%d", at, i), Backlog: stored.Messages,
				AtOnce: concurrency, Push: way == 1, Warmup: w.Warmup / 2, Duration: max(w.Duration/drainRounds, time.Millisecond)}
			messages, elapsed, err := turn.Run(ctx)
			if err != nil {
				return rows, err
			}
			name := fmt.Sprintf("backlog, %s, %d at once", []string{"polling", "push"}[way], concurrency)
			turns[way] = append(turns[way], QueueRow{Name: name, Messages: messages, Elapsed: elapsed, PerSecond: perSecond(messages, elapsed)})
		}
		polling, push := medianRow(turns[0]), medianRow(turns[1])
		if polling.PerSecond > 0 {
			push.Ratio = push.PerSecond / polling.PerSecond
		}
		rows = append(rows, polling, push)
	}
	return rows, nil
}

func medianRow(rows []QueueRow) QueueRow {
	slices.SortFunc(rows, func(a, b QueueRow) int { return cmp.Compare(a.PerSecond, b.PerSecond) })
	return rows[len(rows)/2]
}
