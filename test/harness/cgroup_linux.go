//go:build !portable

package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"tercet.dev/tercet/internal/testing/testenv"
)

// A Cgroup is a version 1 or version 2 control group that is removed when the test ends.
type Cgroup struct {
	tb  testing.TB
	dir string
	two bool
}

const (
	cgroupRoot    = "/sys/fs/cgroup"
	cgroupTimeout = 5 * time.Second
)

var cgroups atomic.Int64

// MemoryCgroup creates a group with a memory limit. Without root and writable cgroups the test fails, because a skipped test
// would go unnoticed.
func MemoryCgroup(tb testing.TB, bytes int64) *Cgroup {
	tb.Helper()
	g := newCgroup(tb, "memory")
	g.LimitMemory(bytes)
	return g
}

// LimitMemory changes the limit of a MemoryCgroup.
func (g *Cgroup) LimitMemory(bytes int64) {
	g.tb.Helper()
	if g.two {
		g.set("memory.max", fmt.Sprint(bytes))
		g.set("memory.swap.max", "0")
	} else {
		g.set("memory.limit_in_bytes", fmt.Sprint(bytes))
	}
}

// DiskCgroup makes a group whose processes' writes can be slowed down. It needs what MemoryCgroup needs.
func DiskCgroup(tb testing.TB) *Cgroup {
	tb.Helper()
	return newCgroup(tb, map[bool]string{true: "io", false: "blkio"}[unified()])
}

// unified reports whether the machine uses only cgroups version 2.
func unified() bool {
	_, err := os.Stat(filepath.Join(cgroupRoot, "cgroup.controllers"))
	return err == nil
}

func newCgroup(tb testing.TB, controller string) *Cgroup {
	tb.Helper()
	testenv.Requires(tb, "root")
	g := &Cgroup{tb: tb, two: unified()}
	parent := filepath.Join(cgroupRoot, controller)
	if g.two {
		parent = cgroupRoot
		g.write(filepath.Join(parent, "cgroup.subtree_control"), "+"+controller)
	} else {
		parent = ownCgroup(parent, controller)
	}
	g.dir = filepath.Join(parent, fmt.Sprintf("tercet-test-%d-%d", os.Getpid(), cgroups.Add(1)))
	if err := asRoot("mkdir", g.dir); err != nil {
		tb.Fatalf("this test needs a control group: %v\nRun it as root, on a machine with cgroups.", err)
	}
	// This runs after the processes started later have been killed. The group stays busy briefly after its last process exits.
	tb.Cleanup(func() {
		if err := Poll(Patience(cgroupTimeout), func() error { return asRoot("rmdir", g.dir) }); err != nil {
			tb.Errorf("remove %s: %v", g.dir, err)
		}
	})
	return g
}

// ownCgroup returns the test's group in a version 1 hierarchy, so that the limits on the test also hold for its nodes. In a container
// that group may be the root.
func ownCgroup(root, controller string) string {
	text, _ := os.ReadFile("/proc/self/cgroup")
	_, rest, _ := strings.Cut(string(text), ":"+controller+":")
	path, _, _ := strings.Cut(rest, "\n")
	if _, err := os.Stat(filepath.Join(root, path)); err != nil {
		return root
	}
	return filepath.Join(root, path)
}

// Wrap returns a command-line prefix that starts a process inside the group.
func (g *Cgroup) Wrap() []string {
	g.tb.Helper()
	procs := filepath.Join(g.dir, "cgroup.procs")
	if os.Geteuid() != 0 {
		if err := asRoot("chown", fmt.Sprint(os.Geteuid()), g.dir, procs); err != nil {
			g.tb.Fatalf("chown %s: %v", procs, err)
		}
	}
	return []string{"sh", "-c", "echo $$ > " + procs + ` && exec "$@"`, "sh"}
}

// Add moves a process into the group.
func (g *Cgroup) Add(p *Process) {
	g.tb.Helper()
	g.set("cgroup.procs", fmt.Sprint(p.PID))
}

// Throttle limits the group's writes to a file system, in bytes and operations per second.
func (g *Cgroup) Throttle(f *Filesystem, bytes, operations int64) {
	g.tb.Helper()
	device := f.device()
	if g.two {
		g.set("io.max", fmt.Sprintf("%s wbps=%d wiops=%d", device, bytes, operations))
		return
	}
	g.set("blkio.throttle.write_bps_device", fmt.Sprintf("%s %d", device, bytes))
	g.set("blkio.throttle.write_iops_device", fmt.Sprintf("%s %d", device, operations))
}

// Killed returns the group's number of OOM kills.
func (g *Cgroup) Killed() string {
	g.tb.Helper()
	file := "memory.oom_control"
	if g.two {
		file = "memory.events"
	}
	text, err := os.ReadFile(filepath.Join(g.dir, file))
	if err != nil {
		g.tb.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if count, ok := strings.CutPrefix(strings.TrimSpace(line), "oom_kill "); ok {
			return count
		}
	}
	g.tb.Fatalf("%s does not count what was killed:\n%s", file, text)
	return ""
}

func (g *Cgroup) set(file, value string) {
	g.tb.Helper()
	g.write(filepath.Join(g.dir, file), value)
}

func (g *Cgroup) write(file, value string) {
	g.tb.Helper()
	if err := asRoot("sh", "-c", `echo "$1" > "$2"`, "sh", value, file); err != nil {
		g.tb.Fatalf("write %q to %s: %v\nRun this test as root, on a machine with cgroups.", value, file, err)
	}
}

// device is the number of the block device below the file system, as cgroups name it.
func (f *Filesystem) device() string {
	f.tb.Helper()
	var st syscall.Stat_t
	f.must(syscall.Stat(f.Dir, &st))
	return fmt.Sprintf("%d:%d", unix.Major(st.Dev), unix.Minor(st.Dev))
}
