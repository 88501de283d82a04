// Package memory tells how much memory the process may use.
package memory

import (
	"cmp"
	"fmt"
	"math"
	"os"
	"runtime/metrics"
	"strings"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// CgroupLimit returns the lowest memory limit of the process's control group and those above it, or 0 if there is none or it
// cannot be read.
func CgroupLimit() int64 {
	limit, err := memlimit.FromCgroup()
	if err != nil || limit > math.MaxInt64 {
		return 0
	}
	return int64(limit)
}

// ProcessLimit returns the lower of CgroupLimit and the machine's memory, or 0 if neither is known.
func ProcessLimit() int64 {
	group, machine := CgroupLimit(), procBytes("/proc/meminfo", "MemTotal:")
	return min(cmp.Or(group, machine), cmp.Or(machine, group))
}

// DefaultBudget returns the default of --memory: a quarter of ProcessLimit, at most 1 GiB.
func DefaultBudget() int64 { return min(cmp.Or(ProcessLimit(), math.MaxInt64)/4, 1<<30) }

// Resident returns the process's resident size. Without /proc it is what the Go runtime holds of the system's memory.
func Resident() int64 {
	if n := procBytes("/proc/self/status", "VmRSS:"); n != 0 {
		return n
	}
	s := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(s)
	return int64(s[0].Value.Uint64() - s[1].Value.Uint64())
}

// procBytes returns a field that a file gives in KiB, or 0.
func procBytes(path, field string) int64 {
	text, _ := os.ReadFile(path)
	_, rest, _ := strings.Cut(string(text), field)
	var kib int64
	_, _ = fmt.Sscan(rest, &kib)
	return kib << 10
}
