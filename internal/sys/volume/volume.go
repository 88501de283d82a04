// Package volume mounts ext4 file systems on loop devices and simulates power loss on them, for benchmarks and tests.
// A volume is identified by its mount point, and its image file lies next to that. It needs Linux and root.
package volume

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"time"
)

// unmountTimeout bounds the wait for a killed process to close its files.
const unmountTimeout = 20 * time.Second

func image(dir string) string { return dir + ".image" }

// Create makes an empty file system of the given size and mounts it at dir.
func Create(ctx context.Context, dir string, size int64) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	file, err := os.Create(image(dir))
	if err != nil {
		return err
	}
	if err := errors.Join(file.Truncate(size), file.Close()); err != nil {
		return err
	}
	if err := AsRoot(ctx, "mkfs.ext4", "-q", "-F", "-m", "0", image(dir)); err != nil {
		return err
	}
	return Mount(ctx, dir, "-o", "loop", image(dir))
}

// Mount runs mount with args and makes the current user the owner of dir.
func Mount(ctx context.Context, dir string, args ...string) error {
	if err := AsRoot(ctx, "mount", append(args, dir)...); err != nil || os.Geteuid() == 0 {
		return err
	}
	return AsRoot(ctx, "chown", strconv.Itoa(os.Geteuid()), dir)
}

// Unmount unmounts dir as soon as no process has a file open in it.
func Unmount(dir string) error {
	for deadline := time.Now().Add(unmountTimeout); ; time.Sleep(20 * time.Millisecond) {
		if err := AsRoot(context.Background(), "umount", dir); err == nil || time.Now().After(deadline) {
			return err
		}
	}
}

// Restore mounts the volume again after [Cut]. It takes no context, because a cancelled run must still restore it.
func Restore(dir string) error {
	if err := Unmount(dir); err != nil {
		return err
	}
	// A mount namespace that was created meanwhile has a copy of the mount. That keeps the file system in its shut-down
	// state, and mount would attach it again. Removing the mount point detaches the copies in all namespaces.
	if syscall.Rmdir(dir) == nil {
		if err := os.Mkdir(dir, 0o700); err != nil {
			return err
		}
	}
	return Mount(context.Background(), dir, "-o", "loop", image(dir))
}

// Remove unmounts the volume and deletes its image and mount point.
func Remove(dir string) error {
	return errors.Join(Unmount(dir), os.Remove(image(dir)), os.Remove(dir))
}

// AsRoot runs a system program, through sudo unless this process is root. An error includes the program's output.
func AsRoot(ctx context.Context, name string, args ...string) error {
	argv := append([]string{name}, args...)
	for _, dir := range []string{"", "/usr/sbin/", "/sbin/"} { // the PATH of an ordinary user lacks these
		if path, err := exec.LookPath(dir + name); err == nil {
			argv[0] = path
			break
		}
	}
	if os.Geteuid() != 0 {
		argv = append([]string{"sudo", "-n"}, argv...)
	}
	if out, err := exec.CommandContext(ctx, argv[0], argv[1:]...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, bytes.TrimSpace(out))
	}
	return nil
}
