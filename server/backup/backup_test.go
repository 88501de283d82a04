package backup_test

import (
	"context"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server/backup"
)

// TestConsistentUnderLoad backs up each node while publishes go on. A restored node has every message that was
// acknowledged before its backup, and no idempotency key without its message.
func TestConsistentUnderLoad(t *testing.T) {
	t.Parallel()
	const size = 200
	nodes := nodetest.Start(t, 3)
	publisher := serve(t, nodes[0])
	var acknowledged atomic.Int64
	var stop atomic.Bool
	var load sync.WaitGroup
	load.Go(func() {
		for ; !stop.Load(); acknowledged.Add(1) {
			if err := send(t.Context(), publisher, int(acknowledged.Load()), size); err != nil {
				t.Error(err)
				return
			}
		}
	})
	finish := func() {
		stop.Store(true)
		load.Wait()
	}
	defer finish()
	s := backup.Dir(t.TempDir())
	before := make(map[*backup.Manifest]int)
	for _, n := range nodes {
		count := int(acknowledged.Load())
		m, _ := create(t, s, serve(t, n))
		before[m] = count
	}
	finish()
	for m, count := range before {
		c := restore(t, s, m)
		seen := drain(t, c, "first")
		expect(t, seen, max(count, len(seen)), size)
		total := min(len(seen)+20, int(acknowledged.Load()))
		for i := max(len(seen)-5, 0); i < total; i++ {
			if err := send(t.Context(), c, i, size); err != nil {
				t.Fatal(err)
			}
		}
		expect(t, drain(t, c, "second"), total, size)
	}
}

func TestDir(t *testing.T) {
	t.Parallel()
	testStore(t, backup.Dir(filepath.Join(t.TempDir(), "new", "backups")))
}

// testStore takes a destination through its life: backups, an interruption, damage, pruning and restores.
func testStore(t *testing.T, s backup.Store) {
	const size, count = 512 << 10, 24
	ctx := t.Context()
	c := serve(t, nodetest.Start(t, 1)[0])
	fill(t, c, count, size)
	listed := func(want ...*backup.Manifest) {
		t.Helper()
		got, err := backup.List(ctx, s)
		if err != nil || !slices.EqualFunc(got, want, func(a, b *backup.Manifest) bool { return a.ID() == b.ID() }) {
			t.Fatalf("listed %d backups, want %d: %v", len(got), len(want), err)
		}
		if err := backup.Verify(ctx, s, got, noProgress); err != nil {
			t.Fatal(err)
		}
	}
	interrupt := func(after int64) {
		t.Helper()
		_, err := backup.Create(ctx, s, func(ctx context.Context, request []byte, recipientsHash string) (io.ReadCloser, error) {
			stream, err := source(c)(ctx, request, recipientsHash)
			return struct {
				io.Reader
				io.Closer
			}{io.LimitReader(stream, after), stream}, err
		}, options(nil))
		if err == nil || !strings.Contains(err.Error(), "no backup was made") {
			t.Fatalf("an interrupted backup: %v", err)
		}
	}

	interrupt(size * count / 2)
	if _, err := backup.Find(ctx, s, ""); !errors.Is(err, backup.ErrNotFound) {
		t.Fatalf("after an interrupted backup: %v", err)
	}
	first, copied := create(t, s, c)
	if first.Size() < size*count || copied > first.Size()-4<<20 {
		t.Errorf("the first complete backup copied %d of %d bytes: it must reuse the interrupted one", copied, first.Size())
	}
	if err := send(ctx, c, count, size); err != nil {
		t.Fatal(err)
	}
	interrupt(2000)
	second, copied := create(t, s, c)
	if copied > 6<<20 {
		t.Errorf("the second backup copied %d of %d bytes", copied, second.Size())
	}
	listed(first, second)
	if seen := drain(t, restore(t, s, first), "g"); len(seen) != count {
		t.Errorf("the first backup holds %d messages", len(seen))
	}

	chunks, err := s.List(ctx, "chunks")
	if err != nil {
		t.Fatal(err)
	}
	var shared string
	for _, f := range second.Files {
		if len(f.Chunks) > 1 {
			shared = "chunks/" + f.Chunks[0].String()
		}
	}
	for _, name := range []string{shared, "backups/" + second.ID() + ".json"} {
		testDamage(t, s, name)
	}

	lock, err := s.Lock(ctx, false)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := backup.Prune(ctx, s, backup.PruneOptions{}); !errors.Is(err, backup.ErrLocked) {
		t.Errorf("a prune during a backup: %v", err)
	}
	lock.Release()
	planned, err := backup.Prune(ctx, s, backup.PruneOptions{Keep: 1, DryRun: true})
	if left, _ := s.List(ctx, "chunks"); err != nil || !maps.Equal(left, chunks) {
		t.Fatalf("a dry run left %d of %d chunks: %v", len(left), len(chunks), err)
	}
	listed(first, second)
	pruned, err := backup.Prune(ctx, s, backup.PruneOptions{Keep: 1})
	if left, _ := s.List(ctx, "chunks"); err != nil || !slices.Equal(pruned.Deleted, []string{first.ID()}) || pruned.FreedBytes != planned.FreedBytes || len(left) >= len(chunks) {
		t.Fatalf("pruned %+v, planned %+v, %d of %d chunks left: %v", pruned, planned, len(left), len(chunks), err)
	}
	listed(second)

	// The backups of the restored cluster do not displace those of the original.
	restored := restore(t, s, second)
	expect(t, drain(t, restored, "g"), count+1, size)
	third, _ := create(t, s, restored)
	if _, err := backup.Prune(ctx, s, backup.PruneOptions{Keep: 1}); err != nil {
		t.Fatal(err)
	}
	listed(second, third)
	last := []string{second.ID(), third.ID()}
	if p, err := backup.Prune(ctx, s, backup.PruneOptions{Delete: last}); err != nil || len(p.Spared) != 2 {
		t.Fatalf("deleting the last backup of each cluster: %+v, %v", p, err)
	}
	listed(second, third)
	fourth, _ := create(t, s, restored)
	last = append(last, fourth.ID())
	if p, err := backup.Prune(ctx, s, backup.PruneOptions{Delete: last}); err != nil || len(p.Spared) != 2 || len(p.Deleted) > 0 {
		t.Fatalf("a request that is refused in part: %+v, %v", p, err)
	}
	listed(second, third, fourth)
	if _, err := backup.Prune(ctx, s, backup.PruneOptions{Delete: last, Force: true}); err != nil {
		t.Fatal(err)
	}
	if left, err := s.List(ctx, "chunks"); err != nil || len(left) > 0 {
		t.Errorf("%d chunks outlive all backups: %v", len(left), err)
	}
}

// testDamage corrupts a file of the newest backup in several ways, and repairs it afterwards.
func testDamage(t *testing.T, s backup.Store, name string) {
	t.Helper()
	ctx := t.Context()
	good, err := s.Get(ctx, name)
	if err != nil {
		t.Fatal(err)
	}
	flipped := slices.Clone(good)
	flipped[len(flipped)/2] ^= 1
	damage := map[string]func() error{
		"flipped":   func() error { return s.Put(ctx, name, flipped) },
		"truncated": func() error { return s.Put(ctx, name, good[:len(good)/2]) },
	}
	if strings.HasPrefix(name, "chunks/") {
		damage["missing"] = func() error { return s.Delete(ctx, name) }
	}
	for how, apply := range damage {
		if err := apply(); err != nil {
			t.Fatal(err)
		}
		dir := t.TempDir()
		m, err := backup.Find(ctx, s, "")
		failures := []error{err}
		if err == nil {
			_, err = backup.Restore(ctx, s, m, dir, "n1", noProgress)
			failures = []error{err, backup.Verify(ctx, s, []*backup.Manifest{m}, noProgress)}
		} else {
			_, err = backup.Prune(ctx, s, backup.PruneOptions{})
			failures = append(failures, err)
		}
		for _, err := range failures {
			if !errors.Is(err, backup.ErrDamaged) || !strings.Contains(err.Error(), s.Path(name)) {
				t.Errorf("%s %s: %v", how, name, err)
			}
		}
		if left, _ := os.ReadDir(dir); len(left) > 0 {
			t.Errorf("a failed restore left %v", left)
		}
		if err := s.Put(ctx, name, good); err != nil {
			t.Fatal(err)
		}
	}
}

func TestRestoreRefusesNonEmptyDirectory(t *testing.T) {
	dir := t.TempDir()
	precious := filepath.Join(dir, "precious")
	if err := os.WriteFile(precious, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := backup.Restore(t.Context(), backup.Dir(t.TempDir()), &backup.Manifest{}, dir, "n1", noProgress)
	left, _ := os.ReadDir(dir)
	if _, refused := errors.AsType[*raft.StartError](err); !refused || !strings.Contains(err.Error(), "not empty") || len(left) != 1 {
		t.Errorf("%v, leaving %v", err, left)
	}
}
