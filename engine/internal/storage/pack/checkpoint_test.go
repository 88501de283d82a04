package pack

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

// removeHook calls a function before each removal.
type removeHook struct {
	vfs.FS
	before func()
}

func (fs *removeHook) Remove(name string) error {
	fs.before()
	return fs.FS.Remove(name)
}

func TestRemovalDoesNotBlockReaders(t *testing.T) {
	fs := &removeHook{FS: vfs.NewMem()}
	p := New(Options{FS: fs, Limit: 1, Logger: hclog.NewNullLogger(), Spawn: beside, Fail: func(err error) { t.Error(err) }, SyncDir: func() error { return nil }})
	defer p.Close()
	add := func(expiry int64) Location {
		at, err := p.Append(1, 0, 4, expiry, func(dst []byte) []byte { return append(dst, "body"...) })
		if err != nil {
			t.Fatal(err)
		}
		return at
	}
	expired, live := add(1), add(Never)
	c, err := p.Checkpoint(1, nil, func(uint64, []byte) {})
	if err == nil {
		err = c.Sync()
	}
	if err != nil {
		t.Fatal(err)
	}
	fs.before = func() {
		if !p.mu.TryLock() {
			t.Error("readers wait for the removal")
			return
		}
		p.mu.Unlock()
		// The read opens the file that is about to go. That handle must not outlive the removal.
		if body, err := p.Read(1, 0, expired); err != nil || string(body) != "body" {
			t.Errorf("during the removal: %q, %v", body, err)
		}
	}
	c.Finish()
	if _, err := p.Read(1, 0, expired); !errors.Is(err, ErrGone) {
		t.Errorf("removed pack: %v", err)
	}
	if body, err := p.Read(1, 0, live); err != nil || string(body) != "body" {
		t.Errorf("live pack: %q, %v", body, err)
	}
}

// recycleHook is a log that only recycles.
type recycleHook struct {
	Log
	recycle func(name string) error
}

func (l recycleHook) Recycle(name string) error { return l.recycle(name) }

// The log may overwrite a recycled segment at once, so no read of it may be in progress.
func TestRecyclingExcludesReaders(t *testing.T) {
	var p *Set
	var recycled string
	p = New(Options{FS: vfs.NewMem(), Log: recycleHook{recycle: func(name string) error {
		recycled = name
		if p.mu.TryRLock() {
			p.mu.RUnlock()
			t.Error("a segment can be read while it is recycled")
		}
		return nil
	}}})
	defer p.Close()
	if err := p.remove(&pack{number: 1, inLog: true}); err != nil || recycled != p.Path(1) {
		t.Errorf("recycled %q, want %q: %v", recycled, p.Path(1), err)
	}
}
