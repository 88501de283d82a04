package main

import (
	"context"
	"errors"

	"tercet.dev/tercet/bench"
)

// The list workloads, as the report's lines name them.
const (
	listPush      = string(bench.ListPush)
	listAlternate = string(bench.ListAlternate)
	listWorkers   = string(bench.ListWorkers)
)

type respServer interface {
	// respAddr returns the server address for the client type way, and the number of replicas that a client must WAIT for after a write.
	respAddr(ctx context.Context, way string) (addr string, replicas int, err error)
}

// runList runs a list workload on the key w.Topic, and deletes the key. Each push and each successful pop counts as a message.
func runList(ctx context.Context, c cluster, l line, w bench.Workload, way string, hooks bench.Hooks) (*bench.Result, error) {
	addr, replicas, err := c.(respServer).respAddr(ctx, way)
	if err != nil {
		return nil, err
	}
	if l.NoWait {
		replicas = 0
	}
	d := &bench.ListDriver{Mode: bench.ListMode(l.List),
		Addrs: []string{addr}, Workload: w, WaitReplicas: replicas, Login: bench.Login{TLS: c.credentials().tls}}
	if err := d.Prepare(); err != nil {
		return nil, err
	}
	res, err := bench.Run(ctx, w, d, hooks)
	_, deleted := d.Command(ctx, "UNLINK", w.Topic)
	return res, errors.Join(err, deleted)
}
