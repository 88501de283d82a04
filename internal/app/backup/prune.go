package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// PruneOptions select the backups to delete. With the zero value Prune removes only the leftovers of interrupted backups.
type PruneOptions struct {
	// Keep, if positive, deletes all but the newest Keep backups of each cluster. Counting per cluster prevents the backups of a
	// new, empty cluster from displacing those of a lost one.
	Keep int
	// Delete names backups to delete, which may be damaged.
	Delete []string
	// DryRun reports without deleting.
	DryRun bool
}

// Pruned is the result of Prune.
type Pruned struct {
	Deleted    []string `json:"deleted"`
	Kept       int      `json:"kept"`
	FreedBytes int64    `json:"freedBytes"`
}

// Prune deletes backups, then the chunks that no remaining backup needs. It deletes nothing unless it can read every manifest that stays.
func Prune(ctx context.Context, s Store, o PruneOptions) (Pruned, error) {
	lock, err := s.Lock(ctx, true)
	if err != nil {
		return Pruned{}, err
	}
	defer lock.Release()
	p, needed, err := planPrune(ctx, s, o)
	if err != nil {
		return p, err
	}
	var obsolete []string
	for _, folder := range []string{manifestDir, chunkDir} { // manifests first, so that an interruption leaves no incomplete backup
		objects, err := s.List(ctx, folder)
		if err != nil {
			return p, err
		}
		for _, name := range slices.Sorted(maps.Keys(objects)) {
			var sum digest
			stem, _, _ := strings.Cut(name, ".")
			if folder == manifestDir && (slices.Contains(p.Deleted, strings.TrimSuffix(name, ".json")) || strings.HasSuffix(name, tempSuffix)) ||
				folder == chunkDir && sum.UnmarshalText([]byte(stem)) == nil && (!needed[sum] || strings.HasSuffix(name, tempSuffix)) {
				obsolete = append(obsolete, folder+"/"+name)
				p.FreedBytes += objects[name].Size
			}
		}
	}
	if o.DryRun {
		return p, nil
	}
	return p, deleteLocked(ctx, s, lock, obsolete)
}

// deleteLocked deletes objects in order, and checks the lock before and after each. A store cannot make a deletion conditional on
// the lock, so a pause between the check and the request still lets that one through.
func deleteLocked(ctx context.Context, s Store, lock Lock, names []string) error {
	if err := lock.Check(ctx); err != nil {
		return fmt.Errorf("nothing was deleted: %w", err)
	}
	for _, name := range names {
		if err := s.Delete(ctx, name); err != nil {
			return err
		}
		if err := lock.Check(ctx); err != nil {
			return fmt.Errorf("stopped after deleting %s; run tercet backup verify, in case a newer backup needs it: %w", s.Path(name), err)
		}
	}
	return nil
}

// planPrune chooses the backups to delete and collects the chunks of the others.
func planPrune(ctx context.Context, s Store, o PruneOptions) (p Pruned, needed map[digest]bool, err error) {
	all, err := ids(ctx, s)
	if err != nil {
		return p, nil, err
	}
	for _, id := range o.Delete {
		if !slices.Contains(all, id) {
			return p, nil, fmt.Errorf("%w with ID %q in %s", ErrNotFound, id, s.Path(""))
		}
	}
	p.Deleted, needed = []string{}, make(map[digest]bool)
	kept := make(map[string]int)
	for _, id := range slices.Backward(all) {
		if slices.Contains(o.Delete, id) {
			p.Deleted = append(p.Deleted, id)
			continue
		}
		m, err := readStored(ctx, s, id)
		if err != nil {
			return p, nil, fmt.Errorf("nothing was deleted: %w", err)
		}
		if o.Keep > 0 && kept[m.Cluster] == o.Keep {
			p.Deleted = append(p.Deleted, id)
			continue
		}
		kept[m.Cluster]++
		p.Kept++
		for _, c := range m.chunks() {
			needed[c.Sum] = true
		}
	}
	slices.Reverse(p.Deleted)
	return p, needed, nil
}
