//go:build !portable

package cloudvolume

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// serveVariable makes a process the server of the volume whose working directory it names.
const serveVariable = "TERCET_SERVE_CLOUD_VOLUME"

// ServeIfAsked must be the first call of a program that uses Mount, which starts the same program as the volume's
// server. In that process it does not return. A server of its own keeps the delays independent of the caller's load.
func ServeIfAsked() {
	own := os.Getenv(serveVariable)
	if own == "" {
		return
	}
	signal.Ignore(os.Interrupt, syscall.SIGTERM) // the caller still has to unmount
	if err := serve(paths(own)); err != nil {
		fmt.Fprintln(os.Stderr, "cloud volume:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// serve reads Limits from standard input and confirms each with a line, until that ends.
func serve(p paths) error {
	image, err := os.OpenFile(p.image(), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer image.Close()
	info, err := image.Stat()
	if err != nil {
		return err
	}
	d, forever := &device{fd: int(image.Fd()), size: uint64(info.Size())}, time.Hour
	root := new(fs.Inode)
	addDevice := func(ctx context.Context) {
		root.AddChild(filepath.Base(p.device()), root.NewPersistentInode(ctx, d, fs.StableAttr{}), false)
	}
	_, err = fs.Mount(p.fuse(), root, &fs.Options{AttrTimeout: &forever, OnAdd: addDevice,
		Name: "cloudvolume", DirectMountStrict: true, MaxWrite: 1 << 20, MaxBackground: 256,
		DisableXAttrs: true, DisableSplice: true, ExtraCapabilities: fuse.CAP_ASYNC_DIO})
	if err != nil {
		return err
	}
	for in := json.NewDecoder(os.Stdin); ; {
		var limits Limits
		if in.Decode(&limits) != nil {
			break
		}
		d.mu.Lock()
		d.budget = budget{limits: limits}
		d.mu.Unlock()
		if _, err := fmt.Fprintln(os.Stdout); err != nil {
			break
		}
	}
	return unix.Unmount(p.fuse(), unix.MNT_DETACH)
}

// device is the file below the loop device.
type device struct {
	fs.Inode
	fd   int
	size uint64

	mu     sync.Mutex
	budget budget
}

// delay runs a request, and returns when it is due. It blocks its thread, because Go's timers are precise only to a
// millisecond in an idle process.
func (d *device) delay(size int, request func() error) syscall.Errno {
	d.mu.Lock()
	due := d.budget.charge(time.Now(), size)
	d.mu.Unlock()
	err := request()
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, 1, 0, 0, 0) // only precision depends on it
	for left := time.Until(due); left > 0; left = time.Until(due) {
		_ = unix.Nanosleep(new(unix.NsecToTimespec(int64(left))), nil) // repeated if a signal ends it
	}
	return fs.ToErrno(err)
}

// Getattr implements fs.NodeGetattrer.
func (d *device) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Mode, out.Size, out.Nlink = 0o600, d.size, 1
	return 0
}

// Open implements fs.NodeOpener.
func (d *device) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO | fuse.FOPEN_PARALLEL_DIRECT_WRITES, 0
}

// Read implements fs.NodeReader.
func (d *device) Read(_ context.Context, _ fs.FileHandle, dst []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	var n int
	errno := d.delay(len(dst), func() (err error) {
		n, err = unix.Pread(d.fd, dst, off)
		return err
	})
	return fuse.ReadResultData(dst[:max(n, 0)]), errno
}

// Write implements fs.NodeWriter.
func (d *device) Write(_ context.Context, _ fs.FileHandle, data []byte, off int64) (uint32, syscall.Errno) {
	var n int
	errno := d.delay(len(data), func() (err error) {
		n, err = unix.Pwrite(d.fd, data, off)
		return err
	})
	return uint32(max(n, 0)), errno
}

// Fsync implements fs.NodeFsyncer.
func (d *device) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno { return 0 }

// Statfs implements fs.NodeStatfser. The loop device supports Volume.Trim only if its file has a block size.
func (d *device) Statfs(_ context.Context, out *fuse.StatfsOut) syscall.Errno {
	out.Bsize, out.Frsize = 4096, 4096
	return 0
}

// Allocate implements fs.NodeAllocater, for the holes that Volume.Trim punches. Zeroing a range is left to writes,
// which a volume charges for.
func (d *device) Allocate(_ context.Context, _ fs.FileHandle, off, size uint64, mode uint32) syscall.Errno {
	if mode&unix.FALLOC_FL_PUNCH_HOLE == 0 {
		return syscall.EOPNOTSUPP
	}
	return fs.ToErrno(unix.Fallocate(d.fd, mode, int64(off), int64(size)))
}
