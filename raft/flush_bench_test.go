package raft

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/wal"
	"tercet.dev/tercet/wal/disk"
)

// slowDisk emulates a disk that does one flush at a time. Nothing is really flushed.
type slowDisk struct {
	latency time.Duration
	flushes *atomic.Int64

	mu   sync.Mutex
	free time.Time
}

func (d *slowDisk) flush() error {
	d.flushes.Add(1)
	d.mu.Lock()
	wait := max(0, time.Until(d.free)) + d.latency
	d.free = time.Now().Add(wait)
	d.mu.Unlock()
	time.Sleep(wait)
	return nil
}

type slowLogFS struct {
	disk.FS
	*slowDisk
}

type slowLogFile struct {
	disk.File
	*slowDisk
}

func (f slowLogFile) Sync() error         { return f.flush() }
func (fs slowLogFS) SyncDir(string) error { return fs.flush() }

func (fs slowLogFS) Create(name string, mode disk.Mode) (disk.File, error) {
	f, err := fs.FS.Create(name, mode)
	return slowLogFile{f, fs.slowDisk}, err
}

func (fs slowLogFS) Open(name string, mode disk.Mode) (disk.File, error) {
	f, err := fs.FS.Open(name, mode)
	return slowLogFile{f, fs.slowDisk}, err
}

type slowStoreFS struct {
	vfs.FS
	*slowDisk
}

// A slowStoreFile has no cheaper way to start writeback than a flush, as on macOS.
type slowStoreFile struct {
	vfs.File
	*slowDisk
}

func (f slowStoreFile) Sync() error                { return f.flush() }
func (f slowStoreFile) SyncData() error            { return f.flush() }
func (f slowStoreFile) SyncTo(int64) (bool, error) { return true, f.flush() }

func (fs slowStoreFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, category)
	return slowStoreFile{f, fs.slowDisk}, err
}

func (fs slowStoreFS) OpenDir(name string) (vfs.File, error) {
	f, err := fs.FS.OpenDir(name)
	return slowStoreFile{f, fs.slowDisk}, err
}

// BenchmarkSlowFlush publishes messages of 1 KiB to three nodes that share a slow disk, or have one each. An operation is one request of
// every client, and flushes/op counts those of one node, for its log and its store.
func BenchmarkSlowFlush(b *testing.B) {
	for _, latency := range []time.Duration{time.Millisecond, 5 * time.Millisecond, 20 * time.Millisecond} {
		for _, disks := range []int{1, 3} {
			name := fmt.Sprintf("%s/disks=%d/", latency, disks)
			b.Run(name+"lone", func(b *testing.B) { benchmarkSlowFlush(b, latency, disks, 1, 1) })
			b.Run(name+"batches", func(b *testing.B) { benchmarkSlowFlush(b, latency, disks, 16, 100) })
		}
	}
}

func benchmarkSlowFlush(b *testing.B, latency time.Duration, disks, clients, batch int) {
	var flushes atomic.Int64
	var d *slowDisk
	nodes, lead := startBenchNodes(b, func(cfg *Config) {
		if d == nil || disks > 1 {
			d = &slowDisk{latency: latency, flushes: &flushes}
		}
		cfg.test.disk, cfg.test.fs = slowLogFS{disk.OS(), d}, slowStoreFS{vfs.Default, d}
		cfg.test.oneDisk, cfg.test.direct = true, wal.Off
	})
	cmd := publishCommand("t", slices.Repeat([]string{strings.Repeat("x", 1<<10)}, batch)...)
	publish := func() {
		if r, err := lead.Propose(b.Context(), Proposal{Command: cmd}); err != nil || r.Code != errs.OK {
			b.Error(r.Code, err)
		}
	}
	publish()
	flushes.Store(0)
	requests := make(chan struct{})
	var wg sync.WaitGroup
	for range clients {
		wg.Go(func() {
			for range requests {
				publish()
			}
		})
	}
	began := time.Now()
	for b.Loop() {
		for range clients {
			requests <- struct{}{}
		}
	}
	close(requests)
	wg.Wait()
	b.ReportMetric(float64(b.N*clients*batch)/time.Since(began).Seconds(), "msg/s")
	b.ReportMetric(float64(flushes.Load())/float64(b.N*len(nodes)), "flushes/op")
}
