package main

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

// Kind implements river.JobArgs.
func (payload) Kind() string { return "job" }

type riverQueue struct {
	pool   *pgxpool.Pool
	client *river.Client[pgx.Tx]
}

func openRiver(ctx context.Context, url string) queue {
	pool := must(pgxpool.New(ctx, url+"?pool_max_conns=50"))
	must(must(rivermigrate.New(riverpgxv5.New(pool), nil)).Migrate(ctx, rivermigrate.DirectionUp, nil))
	return riverQueue{pool, must(river.NewClient(riverpgxv5.New(pool), &river.Config{}))}
}

func (q riverQueue) send(ctx context.Context, p payload) error {
	_, err := q.client.Insert(ctx, p, nil)
	return err
}

func (q riverQueue) sendBatch(ctx context.Context, p payload, count int) error {
	_, err := q.client.InsertManyFast(ctx, slices.Repeat([]river.InsertManyParams{{Args: p}}, count))
	return err
}

func (q riverQueue) work(ctx context.Context, p payload, backlog, concurrency int, handled func()) error {
	check(q.sendBatch(ctx, p, backlog))
	must(q.pool.Exec(ctx, "VACUUM ANALYZE"))
	workers := river.NewWorkers()
	river.AddWorker(workers, river.WorkFunc(func(context.Context, *river.Job[payload]) error {
		handled()
		return nil
	}))
	return must(river.NewClient(riverpgxv5.New(q.pool), &river.Config{
		Workers: workers, Queues: map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: concurrency}},
		FetchCooldown: river.FetchCooldownMin, FetchPollInterval: river.FetchPollIntervalMin,
	})).Start(ctx)
}
