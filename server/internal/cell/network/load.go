package network

import (
	"os"
	"path"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"tercet.dev/tercet/internal/sys/diskspace"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

// loadSamples is how many heartbeat intervals the rates of a load cover.
const loadSamples = 4

// meter measures a node's load. One goroutine uses it.
type meter struct{ samples []sample }

type sample struct {
	at       time.Time
	cpu      time.Duration
	logBytes uint64
}

func (m *meter) read(node *raft.Node, dir string) (load wire.CellLoad) {
	var usage unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_SELF, &usage) // fails only for invalid arguments
	disk, _ := node.DiskStats()                  // an error leaves the counters at 0
	now := sample{time.Now(), time.Duration(usage.Utime.Nano() + usage.Stime.Nano()), disk.SyncedBytes}
	if len(m.samples) > 0 {
		first := m.samples[0]
		seconds := now.at.Sub(first.at).Seconds()
		load.CPU = (now.cpu - first.cpu).Seconds() / seconds / processors(os.ReadFile)
		load.LogBytesPerSecond = float64(now.logBytes-min(first.logBytes, now.logBytes)) / seconds
	}
	m.samples = append(m.samples[max(len(m.samples)+1-loadSamples, 0):], now)
	if space, err := diskspace.Of(dir); err == nil && space.Used > 0 {
		// As df counts, except that the reserve is not available.
		used := float64(space.Used)
		load.Disk = used / (used + float64(max(disk.Free-disk.Reserve, 0)))
	}
	return load
}

// processors returns how many processors the process may use: the lowest quota of its control group and those above it, or all. The Go
// runtime rounds a quota up to at least 2, so GOMAXPROCS does not tell.
func processors(readFile func(string) ([]byte, error)) float64 {
	fields := func(name string) []string {
		text, _ := readFile(name) // a missing file has no fields
		return strings.Fields(string(text))
	}
	limit := float64(runtime.GOMAXPROCS(0))
	for _, line := range fields("/proc/self/cgroup") {
		parts := strings.SplitN(line, ":", 3)
		if len(parts) < 3 || parts[1] != "" && !strings.Contains(","+parts[1]+",", ",cpu,") {
			continue
		}
		for group := path.Clean("/" + parts[2]); ; group = path.Dir(group) {
			dir := path.Join("/sys/fs/cgroup", parts[1], group)
			quota := fields(dir + "/cpu.max") // version 2
			if parts[1] != "" {
				quota = append(fields(dir+"/cpu.cfs_quota_us"), fields(dir+"/cpu.cfs_period_us")...)
			}
			if len(quota) == 2 {
				allowed, _ := strconv.ParseFloat(quota[0], 64) // "max" or -1 without a quota
				if period, _ := strconv.ParseFloat(quota[1], 64); allowed > 0 && period > 0 {
					limit = min(limit, allowed/period)
				}
			}
			if group == "/" {
				break
			}
		}
	}
	return limit
}
