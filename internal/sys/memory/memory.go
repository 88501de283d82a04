// Package memory tells how much memory the process may use.
package memory

import (
	"bytes"
	"cmp"
	"math"
	"os"
	"runtime/metrics"
	"strconv"
)

// ProcessLimit returns the current result of Source.Read, or 0 if no limit is known.
func ProcessLimit() int64 {
	limit, _ := new(Source).Read()
	return limit
}

// DefaultBudget returns the default of --memory: a quarter of a limit, at most 1 GiB.
func DefaultBudget(limit int64) int64 { return min(cmp.Or(limit, math.MaxInt64)/4, 1<<30) }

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
func procBytes(path, name string) int64 {
	text, _ := os.ReadFile(path)
	return field(text, name) << 10
}

// field returns the number after the first line that begins with name, or 0.
func field(text []byte, name string) int64 {
	for line := range bytes.Lines(text) {
		if rest, ok := bytes.CutPrefix(line, []byte(name)); ok {
			digits, _, _ := bytes.Cut(bytes.TrimSpace(rest), []byte(" "))
			n, _ := strconv.ParseInt(string(digits), 10, 64) // "max" is no limit
			return max(n, 0)
		}
	}
	return 0
}
