package servercmd

import (
	"cmp"
	"fmt"
	"os"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/sys/headroom"
	"tercet.dev/tercet/internal/sys/memory"
)

// hugeHeap is how much of the heap is to use huge pages, which round up what a process takes: not where memory is scarce.
const hugeHeap = 1 << 30

// memoryLimitMin catches a --memory-limit without a unit.
const memoryLimitMin = 64 << 20

func (o *serverOptions) checkMemoryLimit() error {
	if o.memoryLimit != 0 && o.memoryLimit < memoryLimitMin {
		return fmt.Errorf("--memory-limit is %d bytes, and must be at least %d MiB: write it like 512MiB", o.memoryLimit, memoryLimitMin>>20)
	}
	return nil
}

// prepareMemory sets the process's memory up before the node starts, and watches it until stop is called. It fills in --memory.
func (o *serverOptions) prepareMemory(log hclog.Logger) (stop func()) {
	source := &memory.Source{Max: o.memoryLimit}
	limit, _ := source.Read()
	budget := o.Memory
	o.Memory = cmp.Or(budget, memory.DefaultBudget(limit))
	target := collectorTarget(cmp.Or(budget, max(o.Memory, smallTarget)))
	if limit == 0 || limit >= 4*hugeHeap {
		if err := memory.AdviseHuge(int(min(target, hugeHeap))); err != nil {
			log.Debug("no huge pages", "error", err)
		}
	}
	stop = func() {}
	if limit != 0 {
		stop = headroom.Watch(logLimits(log, source, o.Memory), budget)
		codec.BeforeLargeAllocation(headroom.MakeRoom)
	}
	if os.Getenv("GOMEMLIMIT") == "" {
		memory.Limit(target, headroom.RuntimeLimit)
	}
	return stop
}

// logLimits returns source.Read, which also logs each new limit.
func logLimits(log hclog.Logger, source *memory.Source, budget int64) func() (limit, sockets int64) {
	var last int64
	return func() (limit, sockets int64) {
		limit, sockets = source.Read()
		switch {
		case limit == last:
		case budget > limit:
			log.Warn("--memory exceeds the memory limit: restart the node with at most half of the limit", "limit", limit, "memory", budget)
		default:
			log.Info("memory limit", "limit", limit, "memory", budget)
		}
		last = limit
		return limit, sockets
	}
}

// Below budgetMin, the garbage collector is given the room of that budget. smallTarget bounds what it gets beyond a budget.
const budgetMin, smallTarget = 128 << 20, 280 << 20

// collectorTarget is the budget. A small one gets up to 40 % more, because the memory that does not
// scale with it would leave too little room for garbage.
func collectorTarget(budget int64) int64 {
	return max(budget, min(max(budget, budgetMin)/10*14, smallTarget))
}
