package bench

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"sync"

	"tercet.dev/tercet/internal/sys/volume"
)

// Volume is an ext4 file system in an image file, on which power loss can be simulated.
type Volume struct {
	// Dir is the mount point.
	Dir string

	mu sync.Mutex
	// mounted is a closed channel while the volume is mounted, and an open one from a simulated power loss until the remount.
	mounted chan struct{}
}

// NewVolume creates a volume at dir, which must be empty or not exist. It needs Linux, root and a loop device.
func NewVolume(ctx context.Context, dir string, bytes int64) (*Volume, error) {
	if runtime.GOOS != "linux" || os.Geteuid() != 0 {
		return nil, errors.New("simulating power loss needs root on Linux")
	}
	if err := volume.Create(ctx, dir, bytes); err != nil {
		return nil, err
	}
	v := &Volume{Dir: dir, mounted: make(chan struct{})}
	close(v.mounted)
	// The data directory of a new node must be empty.
	return v, os.RemoveAll(filepath.Join(dir, "lost+found"))
}

// Await waits until the volume is mounted. It blocks only after a simulated power loss.
func (v *Volume) Await(ctx context.Context) error {
	v.mu.Lock()
	mounted := v.mounted
	v.mu.Unlock()
	select {
	case <-mounted:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// cut simulates a power loss by discarding all unsynced writes.
func (v *Volume) cut() error {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.mounted = make(chan struct{})
	return volume.Cut(v.Dir)
}

// restore remounts the volume after a simulated power loss.
func (v *Volume) restore() error {
	if err := volume.Restore(v.Dir); err != nil {
		return err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	close(v.mounted)
	return nil
}

// Close unmounts and removes the volume.
func (v *Volume) Close() error { return volume.Remove(v.Dir) }
