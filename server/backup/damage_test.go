package backup_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server/backup"
)

// flip inverts one bit of a file in place. at chooses the offset from the content, or returns -1 to leave the file alone.
func flip(t *testing.T, path string, at func([]byte) int) bool {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	i := at(data)
	if i < 0 {
		return false
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	_, err = f.WriteAt([]byte{data[i] ^ 1}, int64(i))
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
	return true
}

func middle(data []byte) int { return len(data) / 2 }

// TestDamagedNode flips a bit in a payload. The backup fails with the names of the node and the file.
func TestDamagedNode(t *testing.T) {
	t.Parallel()
	const size, count = 16 << 10, 40
	s, dir := backup.Dir(t.TempDir()), filepath.Join(t.TempDir(), "data")
	original := serve(t, nodetest.Start(t, 1)[0])
	fill(t, original, count, size)
	m, _ := create(t, s, original)
	if _, err := backup.Restore(t.Context(), s, m, dir, "n7", noProgress); err != nil {
		t.Fatal(err)
	}
	n := start(t, dir, "n7")
	c := serve(t, n)
	create(t, s, c)

	packs, _ := filepath.Glob(filepath.Join(dir, "*", "*", "*pack*"))
	i := slices.IndexFunc(packs, func(path string) bool {
		return flip(t, path, func(data []byte) int { return bytes.Index(data, body(3, size)[:64]) })
	})
	if i < 0 {
		t.Fatalf("the message is in none of %v", packs)
	}
	_, err := backup.Create(t.Context(), s, source(c), options(nil))
	if !errors.Is(err, backup.ErrNodeDamaged) || !strings.Contains(err.Error(), "node n7") || !strings.Contains(err.Error(), filepath.Base(packs[i])) {
		t.Errorf("a backup of a damaged %s: %v", packs[i], err)
	}
	if all, err := backup.List(t.Context(), s); err != nil || len(all) != 2 {
		t.Errorf("%d backups, want the 2 earlier ones: %v", len(all), err)
	}
	if err := send(t.Context(), c, count, size); err != nil {
		t.Errorf("the node stopped serving: %v", err)
	}
}

// chunksOf returns the paths of a backup's chunks, those of the largest file first.
func chunksOf(s backup.Store, m *backup.Manifest) (paths []string) {
	for _, f := range slices.SortedFunc(slices.Values(m.Files), func(a, b backup.File) int { return int(b.Size - a.Size) }) {
		for _, name := range f.Chunks {
			paths = append(paths, s.Path("chunks/"+name.String()))
		}
	}
	return paths
}

// TestDamagedChunk damages stored chunks. Prune keeps what can still be restored, and Create repairs what it reuses.
//
//tier:slow
func TestDamagedChunk(t *testing.T) {
	t.Parallel()
	const size, count = 512 << 10, 10
	_, recipients := newKey(t)
	for name, to := range map[string]*backup.Recipients{"plain": nil, "encrypted": recipients} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, s := t.Context(), backup.Dir(t.TempDir())
			c := serve(t, nodetest.Start(t, 1)[0])
			fill(t, c, count, size)
			var all []*backup.Manifest
			for range 3 {
				all = append(all, createWith(t, s, c, options(to)).Manifest)
			}
			prune := func(deleted []string, spared ...string) {
				t.Helper()
				p, err := backup.Prune(ctx, s, backup.PruneOptions{Keep: 1})
				if err != nil || !slices.Equal(p.Deleted, deleted) || !slices.EqualFunc(p.Spared, spared, func(s backup.Spared, id string) bool { return s.ID == id }) {
					t.Fatalf("pruned %+v, want %v deleted and %v spared: %v", p, deleted, spared, err)
				}
			}

			shared := chunksOf(s, all[0])[0]
			flip(t, shared, middle)
			prune(nil, all[1].ID(), all[0].ID())

			trusting := options(to)
			trusting.SkipReadBack = true
			all = append(all, createWith(t, s, c, trusting).Manifest)
			if err := backup.Verify(ctx, s, all[3:], noProgress); !errors.Is(err, backup.ErrDamaged) {
				t.Fatalf("a backup that was not read back: %v", err)
			}
			repairing := createWith(t, s, c, options(to))
			all = append(all, repairing.Manifest)
			if err := backup.Verify(ctx, s, all, noProgress); err != nil || !slices.Equal(repairing.Repaired, []string{shared}) {
				t.Fatalf("repaired %v, want %s: %v", repairing.Repaired, shared, err)
			}

			newest := chunksOf(s, all[4])
			own := slices.IndexFunc(newest, func(path string) bool { return !slices.Contains(chunksOf(s, all[3]), path) })
			flip(t, newest[own], middle)
			prune([]string{all[0].ID(), all[1].ID(), all[2].ID()}, all[3].ID())
			if err := backup.Verify(ctx, s, all[3:4], noProgress); err != nil {
				t.Fatal(err)
			}
		})
	}
}
