package engine

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/proto"
)

// mostlyExpired stores entries of five 1 KiB messages, and lets all expire but one message in every nth entry.
func mostlyExpired(l *testLog, entries, nth int) {
	for i := range entries {
		body := fmt.Sprintf("%01000d", i)
		ms := messages(10*time.Second, body, body, body, body, body)
		if i%nth == 0 {
			ms[0].Retention = time.Hour
		}
		l.apply(&proto.Publish{Topic: "t", Messages: ms})
	}
	l.checkpoint()
	l.pass(2 * time.Minute)
	l.apply(&proto.Tick{})
}

// prefetchFS counts the bytes that are prefetched from packs.
type prefetchFS struct {
	vfs.FS
	bytes atomic.Int64
}

func (fs *prefetchFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	if err != nil || strings.HasSuffix(name, ".sst") {
		return f, err
	}
	return prefetchFile{f, fs}, nil
}

type prefetchFile struct {
	vfs.File
	fs *prefetchFS
}

func (f prefetchFile) Prefetch(_, length int64) error {
	f.fs.bytes.Add(length)
	return nil
}

//tier:concurrent
func TestRewritePrefetchesDenseBlocksOnce(t *testing.T) {
	const entries = 600
	for _, nth := range []int{1, 100} {
		fs := &prefetchFS{FS: vfs.NewMem()}
		l := openTest(t, Options{FS: fs, RecentBytes: -1, packBytes: 1 << 20})
		mostlyExpired(l, entries, nth)
		before := packTotal(t, l)
		l.checkpoint()
		if after := packTotal(t, l); after > before*2/3 {
			t.Fatalf("1 in %d: %d bytes in packs before the rewrite, %d after", nth, before, after)
		}
		switch n := fs.bytes.Load(); {
		case nth == 1 && (n < before/2 || n > 2*before), nth > 1 && n > 0:
			t.Errorf("1 in %d: prefetched %d of %d bytes", nth, n, before)
		}
		if got := drain(t, l, "t", "g"); len(got) != entries/nth {
			t.Errorf("1 in %d: %d messages are left", nth, len(got))
		}
		l.close()
	}
}

// BenchmarkRewrite measures a checkpoint that rewrites 200 MiB of small blocks, a fifth of each alive.
func BenchmarkRewrite(b *testing.B) {
	for b.Loop() {
		b.StopTimer()
		l := openTest(b, Options{FS: vfs.Default, Dir: b.TempDir(), RecentBytes: -1})
		mostlyExpired(l, 40_000, 1)
		b.StartTimer()
		l.checkpoint()
		b.StopTimer()
		l.close()
		b.StartTimer()
	}
}
