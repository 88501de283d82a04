package memory

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

const (
	mountV1 = "31 25 0:27 /docker/c /cg/memory rw,nosuid - cgroup cgroup rw,cpu,memory\n"
	mountV2 = "30 25 0:26 / /cg rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n"
)

func TestCgroupDirs(t *testing.T) {
	for _, c := range []struct {
		membership, mounts string
		want               []string
	}{
		{"0::/\n", mountV2, []string{"/cg"}},
		{"0::/a/b:c\n", mountV2 + "32 25 0:26 /a /bind rw - cgroup2 none rw\n", []string{"/cg/a/b:c", "/cg/a", "/cg"}},
		{"4:cpu,memory:/docker/c\n0::/\n", mountV2 + mountV1, []string{"/cg/memory"}},
		{"4:cpu,memory:/docker/cd\n", mountV1, nil},
		{"0::/../a\n", mountV2, nil},
		{"0::/a b\n", `1 1 0:1 /a\040b /c\040g rw - cgroup2  rw`, []string{"/c g"}},
		{"", mountV2, nil},
	} {
		if got, _ := cgroupDirs(c.membership, c.mounts); !slices.Equal(got, c.want) {
			t.Errorf("%q: got %q, want %q", c.membership, got, c.want)
		}
	}
}

func FuzzCgroupDirs(f *testing.F) {
	f.Add("4:memory:/docker/c/d\n0::/a\n", mountV1+mountV2)
	f.Fuzz(func(t *testing.T, membership, mounts string) {
		dirs, _ := cgroupDirs(membership, mounts)
		for _, dir := range dirs {
			if rel, err := filepath.Rel(dirs[len(dirs)-1], dir); err == nil && !filepath.IsLocal(rel) {
				t.Errorf("%q leave their mount", dirs)
			}
		}
	})
}

func TestSourceFollowsTheLowestLimit(t *testing.T) {
	s := Source{root: t.TempDir(), Max: 9000}
	for _, c := range []struct {
		file, text     string
		limit, sockets int64
	}{
		{"proc/self/mountinfo", mountV1 + mountV2, 9000, 0},
		{"proc/self/cgroup", "0::/task/node\n", 9000, 0},
		{"proc/meminfo", "MemTotal:       8 kB\nMemFree: 1 kB\n", 8192, 0},
		{"cg/task/node/memory.max", "max\n", 8192, 0},
		{"cg/task/memory.max", "7000\n", 7000, 0},
		{"cg/task/node/memory.high", "6000\n", 6000, 0},
		{"cg/task/node/memory.stat", "anon 1\nsock_throttled 2\nsock 300\n", 6000, 300},
		{"cg/task/node/memory.high", "max\n", 7000, 300},
		{"proc/self/cgroup", "4:cpu,memory:/docker/c\n", 8192, 0},
		{"cg/memory/memory.limit_in_bytes", "9223372036854771712\n", 8192, 0},
		{"cg/memory/memory.stat", "cache 1\nhierarchical_memory_limit 5000\n", 5000, 0},
	} {
		file := filepath.Join(s.root, c.file)
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, []byte(c.text), 0o600)); err != nil {
			t.Fatal(err)
		}
		if limit, sockets := s.Read(); limit != c.limit || sockets != c.sockets {
			t.Errorf("%+v: got %d and %d", c, limit, sockets)
		}
	}
	os.Remove(s.root + "/cg/memory/memory.stat")
	os.Mkdir(s.root+"/cg/memory/memory.stat", 0o700)
	if limit, _ := s.Read(); limit != 5000 {
		t.Errorf("a failed read has changed the limit to %d", limit)
	}
}
