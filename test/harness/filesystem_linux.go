//go:build !portable

package harness

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"tercet.dev/tercet/internal/sys/volume"
	"tercet.dev/tercet/internal/testing/testenv"
)

// A Filesystem is a small mounted file system that a test can fill, freeze or cut the power of.
type Filesystem struct {
	// Dir is where it is mounted.
	Dir string
	// Kind is "ext4" or "tmpfs". A tmpfs supports only Free and Fill.
	Kind string

	tb testing.TB
}

// MountExt4 mounts an empty ext4 of the given size until the test ends. Without root and a loop device the test fails, because
// a skipped test would go unnoticed.
func MountExt4(tb testing.TB, bytes int64) *Filesystem {
	tb.Helper()
	f := newFilesystem(tb)
	if err := volume.Create(tb.Context(), f.Dir, bytes); err != nil {
		tb.Fatalf("this test needs an ext4 on a loop device: %v\nRun it as root, on a machine with loop devices.", err)
	}
	return f.mounted("ext4")
}

// MountSmall is like MountExt4, but falls back to a tmpfs where there are no loop devices, such as in a container.
func MountSmall(tb testing.TB, bytes int64) *Filesystem {
	tb.Helper()
	f := newFilesystem(tb)
	err := volume.Create(tb.Context(), f.Dir, bytes)
	if err == nil {
		return f.mounted("ext4")
	}
	tb.Logf("no ext4 on a loop device, a tmpfs instead: %v", err)
	if err := volume.Mount(tb.Context(), f.Dir, "-t", "tmpfs", "-o", fmt.Sprintf("size=%d", bytes), "tercet-test"); err != nil {
		tb.Fatal(err)
	}
	return f.mounted("tmpfs")
}

func newFilesystem(tb testing.TB) *Filesystem {
	tb.Helper()
	testenv.Requires(tb, "root")
	if os.Geteuid() != 0 && exec.Command("sudo", "-n", "true").Run() != nil {
		tb.Fatal("this test mounts a file system: run it as root, or let sudo work without a password")
	}
	base, err := os.MkdirTemp("", "tercet-fs-")
	if err != nil {
		tb.Fatal(err)
	}
	// Runs after the unmount.
	tb.Cleanup(func() {
		if err := os.RemoveAll(base); err != nil {
			tb.Errorf("remove %s: %v", base, err)
		}
	})
	return &Filesystem{tb: tb, Dir: filepath.Join(base, "mnt")}
}

// mounted records the kind and unmounts when the test ends, after the processes started later have been killed.
func (f *Filesystem) mounted(kind string) *Filesystem {
	f.Kind = kind
	f.tb.Cleanup(func() {
		if err := volume.Unmount(f.Dir); err != nil {
			f.tb.Error(err)
		}
	})
	return f
}

// must fails the test if err is not nil.
func (f *Filesystem) must(err error) {
	f.tb.Helper()
	if err != nil {
		f.tb.Fatal(err)
	}
}

// Free returns the available space in bytes.
func (f *Filesystem) Free() int64 {
	f.tb.Helper()
	var st syscall.Statfs_t
	f.must(syscall.Statfs(f.Dir, &st))
	return int64(st.Bavail) * st.Bsize
}

// Fill allocates all free space except leave bytes. The returned function releases it.
func (f *Filesystem) Fill(leave int64) (giveBack func()) {
	f.tb.Helper()
	path := filepath.Join(f.Dir, "ballast")
	file, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o600)
	f.must(err)
	defer file.Close()
	if bytes := f.Free() - leave; bytes > 0 {
		if err := syscall.Fallocate(int(file.Fd()), 0, 0, bytes); err != nil {
			f.tb.Fatalf("allocate %d bytes in %s: %v", bytes, path, err)
		}
	}
	return func() {
		f.tb.Helper()
		if err := os.Remove(path); err != nil {
			f.tb.Error(err)
		}
	}
}

// Freeze blocks every write and sync, like a stalled disk, until Thaw or the end of the test.
func (f *Filesystem) Freeze() {
	f.tb.Helper()
	f.must(asRoot("fsfreeze", "--freeze", f.Dir))
	// A process blocked in a write cannot be killed. Clean-ups run in reverse order, so this one runs before the kills.
	f.tb.Cleanup(f.Thaw)
}

// Thaw ends Freeze.
func (f *Filesystem) Thaw() {
	_ = asRoot("fsfreeze", "--unfreeze", f.Dir) // fails if it is not frozen
}

// CutPower discards all unsynced writes and fails later ones. Kill the processes that use the file system, then call Restore.
func (f *Filesystem) CutPower() {
	f.tb.Helper()
	if os.Geteuid() == 0 {
		f.must(volume.Cut(f.Dir))
		return
	}
	// The ioctl needs root and no system program issues it, so run this test binary through sudo. See init.
	self, err := os.Executable()
	f.must(err)
	f.must(asRoot(self, argShutdown, f.Dir))
}

// argShutdown is the argument that makes a test binary cut a file system's power and exit.
const argShutdown = "shut-filesystem-down"

func init() {
	if len(os.Args) == 3 && os.Args[1] == argShutdown {
		if err := volume.Cut(os.Args[2]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
}

// Restore remounts the file system after CutPower.
func (f *Filesystem) Restore() {
	f.tb.Helper()
	f.must(volume.Restore(f.Dir))
}

// asRoot does not use the test's context, because clean-ups call it too.
func asRoot(name string, args ...string) error {
	return volume.AsRoot(context.Background(), name, args...)
}
