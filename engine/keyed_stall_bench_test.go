package engine

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/proto"
)

// coldFS simulates a spill file that has left the page cache, on a disk of 100 IOPS without read-ahead.
type coldFS struct {
	vfs.FS
	mu     sync.Mutex
	cached map[int64]bool // nil while all pages are
}

func (fs *coldFS) dropCache() {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.cached = map[int64]bool{}
}

func (fs *coldFS) cache(at int64) (missed bool) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if fs.cached == nil || fs.cached[at] {
		return false
	}
	fs.cached[at] = true
	return true
}

func (fs *coldFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, category)
	if err != nil || fs.PathBase(name) != "spill" {
		return f, err
	}
	return coldFile{f, fs}, nil
}

type coldFile struct {
	vfs.File
	fs *coldFS
}

func (f coldFile) ReadAt(p []byte, at int64) (int, error) {
	if f.fs.cache(at) {
		time.Sleep(10 * time.Millisecond)
	}
	return f.File.ReadAt(p, at)
}

func (f coldFile) WriteAt(p []byte, at int64) (int, error) {
	f.fs.cache(at)
	return f.File.WriteAt(p, at)
}

// smallNode has the budgets of a node with 512 MiB.
func smallNode(b *testing.B, fs vfs.FS) Options {
	var background sync.WaitGroup
	b.Cleanup(background.Wait)
	return Options{Dir: b.TempDir(), FS: fs, CacheBytes: 32 << 20, RecentBytes: 16 << 20, Spawn: background.Go}
}

// BenchmarkKeyedStall reports how long each action on a backlog of b.N ordered messages holds up a publish to another topic.
func BenchmarkKeyedStall(b *testing.B) {
	for _, shape := range backlogShapes {
		for _, cold := range []bool{false, true} {
			b.Run(fmt.Sprintf("%s/cold=%t", shape.name, cold), func(b *testing.B) {
				fs, longest := &coldFS{FS: vfs.Default}, map[string]time.Duration{}
				l := openKeyedBacklog(b, smallNode(b, fs), shape, b.N)
				for _, q := range backlogQueries {
					if cold {
						fs.dropCache()
					}
					longest[q.name] = longestPublishDuring(l, q.Query)
				}
				changeBacklog(l, func(change string, entry func()) {
					if cold {
						fs.dropCache()
					}
					began := time.Now()
					entry()
					longest[change] = max(longest[change], time.Since(began))
				})
				for action, d := range longest {
					b.ReportMetric(d.Seconds()*1000, "ms/"+action)
				}
			})
		}
	}
}

func longestPublishDuring(l *testLog, q proto.Query) (longest time.Duration) {
	done := make(chan error)
	go func() {
		_, err := l.e.Query(q)
		done <- err
	}()
	for {
		select {
		case err := <-done:
			if err != nil {
				l.t.Fatal(err)
			}
			return longest
		case <-time.After(200 * time.Microsecond):
			began := time.Now()
			l.apply(&proto.Publish{Topic: "other", Messages: messages(time.Hour, "x")})
			longest = max(longest, time.Since(began))
		}
	}
}

// BenchmarkKeyedRestart opens a store with a backlog of b.N ordered messages, which rebuilds the index.
func BenchmarkKeyedRestart(b *testing.B) {
	for _, shape := range backlogShapes {
		b.Run(shape.name, func(b *testing.B) {
			l := openKeyedBacklog(b, smallNode(b, vfs.Default), shape, b.N)
			l.close()
			l.entries = nil
			b.ResetTimer()
			began := cpu(b)
			l.open()
			b.ReportMetric(float64(cpu(b)-began)/float64(b.N), "cpu-ns/op")
			_, file := l.e.shard.Store.Spill.Usage()
			b.ReportMetric(float64(file)/float64(b.N), "spilled-B/op")
		})
	}
}
