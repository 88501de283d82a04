package network

import (
	"io/fs"
	"runtime"
	"testing"
)

func TestProcessors(t *testing.T) {
	all := float64(runtime.GOMAXPROCS(0))
	for name, c := range map[string]struct {
		files map[string]string
		want  float64
	}{
		"no cgroups":  {nil, all},
		"v2":          {map[string]string{"/proc/self/cgroup": "0::/a/b\n", "/sys/fs/cgroup/a/b/cpu.max": "max 100000\n", "/sys/fs/cgroup/a/cpu.max": "50000 100000\n"}, 0.5},
		"v2 no quota": {map[string]string{"/proc/self/cgroup": "0::/\n", "/sys/fs/cgroup/cpu.max": "max 100000\n"}, all},
		"v1": {map[string]string{"/proc/self/cgroup": "3:cpuset:/x\n2:cpu,cpuacct:/pod\n",
			"/sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us": "2500\n", "/sys/fs/cgroup/cpu,cpuacct/cpu.cfs_period_us": "10000\n"}, 0.25},
		"v1 no quota": {map[string]string{"/proc/self/cgroup": "2:cpu:/\n",
			"/sys/fs/cgroup/cpu/cpu.cfs_quota_us": "-1\n", "/sys/fs/cgroup/cpu/cpu.cfs_period_us": "10000\n"}, all},
	} {
		got := processors(func(name string) ([]byte, error) {
			if text, ok := c.files[name]; ok {
				return []byte(text), nil
			}
			return nil, fs.ErrNotExist
		})
		if got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
