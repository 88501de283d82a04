package main

import (
	"os"
	"runtime/debug"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/internal/memory"
)

// hugeHeap is how much of the heap is to use huge pages, which round up what a process takes: not where memory is scarce.
const hugeHeap = 1 << 30

// prepareMemory sets the process's memory up before the node starts.
func prepareMemory(log hclog.Logger) {
	limit := memory.CgroupLimit()
	if limit == 0 || limit >= 4*hugeHeap {
		if err := memory.AdviseHuge(hugeHeap); err != nil {
			log.Debug("no huge pages", "error", err)
		}
	}
	limitMemory(log, limit)
}

// limitMemory makes the garbage collector work harder as the process nears the limit of its cgroup, instead of
// being killed at it. GOMEMLIMIT, when set, is left alone.
func limitMemory(log hclog.Logger, limit int64) {
	if os.Getenv("GOMEMLIMIT") != "" || limit == 0 {
		return
	}
	soft := limit / 10 * 9
	debug.SetMemoryLimit(soft)
	log.Info("memory limit", "cgroup", limit, "soft", soft)
}
