package backup_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"slices"
	"testing"

	"filippo.io/age"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/backup"
)

func TestSets(t *testing.T) {
	t.Parallel()
	ctx, s := t.Context(), backup.Dir(t.TempDir())
	cells := map[int]*api.Client{0: serve(t, start(t, t.TempDir(), "n1")), 2: serve(t, start(t, t.TempDir(), "n1"))}
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	to, err := backup.ParseRecipients([]string{identity.Recipient().String()})
	if err != nil {
		t.Fatal(err)
	}
	errDown := errors.New("down")
	var order []int
	createSet := func(down int) (*backup.Set, error) {
		return backup.CreateSet(ctx, s, backup.Installation{
			Cells: []int{0, 2},
			Create: func(ctx context.Context, cell int) (*backup.Manifest, error) {
				o := options(to)
				order, o.Cell = append(order, cell), &cell
				if cell == down {
					o.CheckCluster = func(string) error { return errDown }
				}
				r, err := backup.Create(ctx, s, source(cells[cell]), o)
				return r.Manifest, err
			},
			Routes: func(context.Context) (map[string]uint64, error) { return map[string]uint64{"patients": 3}, nil },
		}, to)
	}
	selected := func(id string, cell int, want error) string {
		t.Helper()
		m, err := backup.Select(ctx, s, id, cell)
		if !errors.Is(err, want) {
			t.Fatalf("ID %q, cell %d: %v, want %v", id, cell, err, want)
		} else if err != nil {
			return ""
		}
		return m.ID()
	}

	single, _ := create(t, s, cells[0])
	if selected("", backup.NoCell, nil) != single.ID() || selected("", 0, nil) != single.ID() {
		t.Error("the backup of a single cluster is not selected")
	}
	old, err1 := createSet(-1)
	set, err2 := createSet(-1)
	if err := errors.Join(err1, err2); err != nil || !slices.Equal(order, []int{2, 0, 2, 0}) {
		t.Fatalf("cells %v: %v", order, err)
	}
	if _, err := createSet(2); !errors.Is(err, errDown) {
		t.Fatalf("with a cell down: %v", err)
	}
	selected("", backup.NoCell, backup.ErrCellRequired)
	selected(set.ID(), backup.NoCell, backup.ErrCellRequired)
	selected("", 1, backup.ErrNotFound)
	selected(set.Members[1].Backup, 0, backup.ErrNotFound)
	stray := selected("", 0, nil)
	if stray <= set.Members[0].Backup || selected("", 2, nil) != set.Members[1].Backup || selected(old.ID(), 2, nil) != old.Members[1].Backup {
		t.Errorf("wrong selection among %+v, %+v and %s", old, set, stray)
	}

	file := s.Path("sets/" + set.ID() + ".json")
	if data, err := os.ReadFile(file); err != nil || bytes.Contains(data, []byte("patients")) {
		t.Errorf("an encrypted set shows a topic: %s %v", data, err)
	}
	if read, err := backup.FindSet(ctx, s, set.ID()); err != nil || read.Unlock([]age.Identity{identity}) != nil || read.Routes["patients"] != 3 {
		t.Errorf("read back %+v: %v", read, err)
	}

	// The failed run's backup of the first cell does not displace that of the newest set.
	p, err := backup.Prune(ctx, s, backup.PruneOptions{Keep: 1})
	if err != nil || !slices.Equal(p.Deleted, []string{single.ID(), old.Members[1].Backup, old.Members[0].Backup}) || !slices.Equal(p.DeletedSets, []string{old.ID()}) {
		t.Fatalf("pruned %+v: %v", p, err)
	}
	members, err := set.Backups(ctx, s)
	if err := errors.Join(err, backup.Verify(ctx, s, members, noProgress)); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(s.Path("backups/" + set.Members[1].Backup + ".json")); err != nil {
		t.Fatal(err)
	}
	selected(set.ID(), 2, backup.ErrDamaged)
	p, err = backup.Prune(ctx, s, backup.PruneOptions{Delete: []string{set.ID()}})
	if left, _ := backup.ListSets(ctx, s); err != nil || len(left) > 0 || p.Kept != 1 || selected("", 0, nil) != stray {
		t.Errorf("after deleting the set: %+v, %v, %v", p, left, err)
	}
}
