// Package rollout restarts the pods of a StatefulSet one at a time, and never while another is down.
//
// Tercet's pods need podManagementPolicy Parallel, because none is ready before there is a quorum. With that policy, the rolling
// update of Kubernetes deletes a pod although one with a lower ordinal is down. The Helm chart therefore uses the update strategy
// OnDelete and runs this package in a hook.
package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/readiness"
	"tercet.dev/tercet/internal/syncutil"
)

// Run evicts each pod that does not have the StatefulSet's latest revision, and returns when all have it and are ready. It keeps
// no state, so it can be interrupted and run again. report is called whenever the rollout does or awaits something new.
//
// It fails with cli.ExitPrecondition, which the chart's Job does not retry, if it waits for a pod that has a slow disk.
func Run(ctx context.Context, api *API, name string, interval time.Duration, report func(string)) error {
	last, slowPolls := "", 0
	for {
		status, err := step(ctx, api, name)
		_, slow := errors.AsType[readiness.SlowDiskError](err)
		slowPolls++
		if !slow {
			slowPolls = 0
		}
		switch {
		case slowPolls == readiness.SlowPolls:
			return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("the rollout has stopped: %w\nhint: make that volume fast or replace it, "+
				"and run the upgrade again", err))
		case permanent(err):
			return err
		case err != nil:
			status = "retrying: " + err.Error()
		case status == "":
			return nil
		}
		if status != last {
			report(status)
			last = status
		}
		if !syncutil.Sleep(ctx, interval) {
			return fmt.Errorf("%w; %s", context.Cause(ctx), status)
		}
	}
}

// step evicts at most one pod. It returns what it did or is waiting for, or "" if the rollout is complete.
func step(ctx context.Context, api *API, name string) (status string, err error) {
	set, err := api.statefulSet(ctx, name)
	if err != nil {
		return "", err
	}
	if set.Status.ObservedGeneration < set.Metadata.Generation {
		return "waiting for the StatefulSet controller", nil
	}
	var outdated, unready []*pod
	var down []string
	for ordinal := range set.Spec.Replicas {
		podName := fmt.Sprintf("%s-%d", name, ordinal)
		p, err := api.pod(ctx, podName)
		if err != nil {
			return "", err
		}
		if p == nil || !p.ready() {
			down = append(down, podName)
		}
		if p != nil && !p.ready() && p.httpAddr() != "" {
			unready = append(unready, p)
		}
		if p != nil && !p.terminating() && p.revision() != set.Status.UpdateRevision {
			outdated = append(outdated, p)
		}
	}
	for _, p := range slices.Backward(outdated) {
		if len(down) == 0 || slices.Equal(down, []string{p.Metadata.Name}) {
			// The disruption budget makes this check again, atomically with other evictions such as those of a node drain.
			return "evicted " + p.Metadata.Name, api.evict(ctx, p)
		}
	}
	if len(down) == 0 {
		return "", nil
	}
	for _, p := range unready {
		if slow, ok := errors.AsType[readiness.SlowDiskError](readiness.InSync(ctx, api.nodes, p.httpAddr())); ok {
			return "", fmt.Errorf("%s, on the volume %s: %w", p.Metadata.Name, p.claim(), slow)
		}
	}
	return fmt.Sprintf("waiting for %v to be ready and in sync", down), nil
}
