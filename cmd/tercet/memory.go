package main

import (
	"cmp"
	"math"
	"os"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/internal/sys/memory"
)

// hugeHeap is how much of the heap is to use huge pages, which round up what a process takes: not where memory is scarce.
const hugeHeap = 1 << 30

// prepareMemory sets the process's memory up before the node starts. budget is --memory, or 0.
func prepareMemory(log hclog.Logger, budget int64) {
	limit := memory.CgroupLimit()
	if limit == 0 || limit >= 4*hugeHeap {
		if err := memory.AdviseHuge(hugeHeap); err != nil {
			log.Debug("no huge pages", "error", err)
		}
	}
	limitMemory(log, cmp.Or(budget, budgetMax), limit)
}

// budgetMax is the highest default of --memory. Below budgetMin, the garbage collector is given the room of that budget.
const budgetMax, budgetMin = 1 << 30, 128 << 20

// collectorTarget is the budget. A small one gets up to 40 % more, because the memory that does not
// scale with it would leave too little room for garbage.
func collectorTarget(budget int64) int64 {
	return max(budget, min(max(budget, budgetMin)/10*14, 512<<20))
}

// limitMemory makes the garbage collector work harder as the process nears its budget or the limit of its cgroup.
// GOMEMLIMIT, when set, is left alone.
func limitMemory(log hclog.Logger, budget, cgroup int64) {
	if os.Getenv("GOMEMLIMIT") != "" {
		return
	}
	soft := int64(math.MaxInt64)
	if cgroup != 0 {
		soft = cgroup / 10 * 9
		log.Info("memory limit", "cgroup", cgroup, "soft", soft)
	}
	memory.Limit(collectorTarget(budget), soft)
}
