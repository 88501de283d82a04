// Package memory tells how much memory the process may use.
package memory

import (
	"math"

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
