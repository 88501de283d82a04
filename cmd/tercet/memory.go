package main

import (
	"cmp"
	"math"
	"os"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/internal/sys/headroom"
	"tercet.dev/tercet/internal/sys/memory"
)

// hugeHeap is how much of the heap is to use huge pages, which round up what a process takes: not where memory is scarce.
const hugeHeap = 1 << 30

// prepareMemory sets the process's memory up before the node starts, and watches it until stop is called. budget is --memory, or 0.
func prepareMemory(log hclog.Logger, budget int64) (stop func()) {
	limit, target := memory.ProcessLimit(), collectorTarget(cmp.Or(budget, max(memory.DefaultBudget(), smallTarget)))
	if limit == 0 || limit >= 4*hugeHeap {
		if err := memory.AdviseHuge(int(min(target, hugeHeap))); err != nil {
			log.Debug("no huge pages", "error", err)
		}
	}
	if limitMemory(log, target, limit); limit == 0 {
		return func() {}
	}
	return headroom.Watch(limit, budget)
}

// Below budgetMin, the garbage collector is given the room of that budget. smallTarget bounds what it gets beyond a budget.
const budgetMin, smallTarget = 128 << 20, 280 << 20

// collectorTarget is the budget. A small one gets up to 40 % more, because the memory that does not
// scale with it would leave too little room for garbage.
func collectorTarget(budget int64) int64 {
	return max(budget, min(max(budget, budgetMin)/10*14, smallTarget))
}

// limitMemory makes the garbage collector work harder as the process nears a target or its limit.
// GOMEMLIMIT, when set, is left alone.
func limitMemory(log hclog.Logger, target, limit int64) {
	if os.Getenv("GOMEMLIMIT") != "" {
		return
	}
	soft := int64(math.MaxInt64)
	if limit != 0 {
		soft = limit / 10 * 9
	}
	if cgroup := memory.CgroupLimit(); cgroup != 0 {
		log.Info("memory limit", "cgroup", cgroup, "soft", soft)
	}
	memory.Limit(target, soft)
}
