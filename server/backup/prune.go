package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// PruneOptions select the backups to delete. With the zero value Prune removes only the leftovers of interrupted backups.
type PruneOptions struct {
	// Keep, if positive, deletes all but the newest Keep backups of each cluster. Counting per cluster prevents the backups of a
	// new, empty cluster from displacing those of a lost one. The members of an installation's newest
	// Keep sets stay too.
	Keep int
	// Delete names backups or sets to delete, which may be damaged.
	Delete []string
	// Force deletes without verifying a backup that stays.
	Force bool
	// DryRun reports without deleting.
	DryRun bool
	// Progress, if set, reports the verification.
	Progress Progress
}

// Pruned is the result of Prune.
type Pruned struct {
	Deleted    []string `json:"deleted"`
	Kept       int      `json:"kept"`
	FreedBytes int64    `json:"freedBytes"`
	// DeletedSets lists the sets that were named or have lost a member.
	DeletedSets []string `json:"deletedSets,omitempty"`
	// Spared lists the backups that were selected but not deleted.
	Spared []Spared `json:"spared,omitempty"`
}

// Spared is a backup that Prune kept because no other remaining backup of its cluster verifies.
type Spared struct {
	ID     string `json:"id"`
	Reason string `json:"reason"`
}

// Prune deletes backups, then the chunks that no remaining backup needs. It deletes nothing unless it can read every manifest that stays,
// and deletes backups of a cluster only if one that stays verifies.
func Prune(ctx context.Context, s Store, o PruneOptions) (Pruned, error) {
	lock, err := s.Lock(ctx, true)
	if err != nil {
		return Pruned{}, err
	}
	defer lock.Release()
	p, needed, err := planPrune(ctx, s, o)
	if err != nil || needed == nil {
		return p, err
	}
	var obsolete []string
	for _, folder := range []string{setDir, manifestDir, chunkDir} { // in this order, an interruption leaves nothing incomplete
		objects, err := s.List(ctx, folder)
		if err != nil {
			return p, err
		}
		for _, name := range slices.Sorted(maps.Keys(objects)) {
			var sum digest
			stem, _, _ := strings.Cut(name, ".")
			id := strings.TrimSuffix(name, ".json")
			if folder != chunkDir && (slices.Contains(p.Deleted, id) || slices.Contains(p.DeletedSets, id) || strings.HasSuffix(name, tempSuffix)) ||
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

// planPrune chooses the backups to delete and collects the chunks of the others. If a named backup has to stay, it refuses
// the whole request, and needed is nil.
func planPrune(ctx context.Context, s Store, o PruneOptions) (p Pruned, needed map[digest]bool, err error) {
	all, err := ids(ctx, s)
	if err != nil {
		return p, nil, err
	}
	for _, id := range o.Delete {
		if !IsSetID(id) && !slices.Contains(all, id) {
			return p, nil, fmt.Errorf("%w with ID %q in %s", ErrNotFound, id, s.Path(""))
		}
	}
	sets, err := planSets(ctx, s, o)
	if err != nil {
		return p, nil, err
	}
	p.Deleted, needed = []string{}, make(map[digest]bool)
	clusters := make(map[string]*selection)
	for _, id := range slices.Backward(all) {
		named := sets.named[id]
		m, err := readStored(ctx, s, id)
		if err != nil && named && (o.Force || errors.Is(err, ErrDamaged)) {
			p.Deleted = append(p.Deleted, id)
			continue
		} else if err != nil {
			return p, nil, fmt.Errorf("nothing was deleted: %w", err)
		}
		c := clusters[m.Cluster]
		if c == nil {
			c = new(selection)
			clusters[m.Cluster] = c
		}
		if named || o.Keep > 0 && len(c.keep) >= o.Keep && !sets.kept[id] {
			c.remove = append(c.remove, m)
		} else {
			c.keep = append(c.keep, m)
		}
	}
	results, remaining := chunkResults{}, make(map[string]bool)
	for _, cluster := range slices.Sorted(maps.Keys(clusters)) {
		c := clusters[cluster]
		if len(c.remove) > 0 && !o.Force {
			spared, err := c.keepOneIntact(ctx, s, results, o.Progress)
			if err != nil {
				return p, nil, fmt.Errorf("nothing was deleted: %w", err)
			}
			p.Spared = append(p.Spared, spared...)
		}
		for _, m := range c.remove {
			p.Deleted = append(p.Deleted, m.ID())
		}
		for _, m := range c.keep {
			p.Kept++
			remaining[m.ID()] = true
			for _, k := range m.chunks() {
				needed[k.Sum] = true
			}
		}
	}
	if slices.ContainsFunc(p.Spared, func(kept Spared) bool { return sets.named[kept.ID] }) {
		return Pruned{Deleted: []string{}, Kept: len(all), Spared: p.Spared}, nil, nil
	}
	slices.Sort(p.Deleted)
	p.DeletedSets = sets.obsolete(remaining)
	return p, needed, nil
}

// selection divides the backups of one cluster. Both lists start with the newest.
type selection struct{ keep, remove []*Manifest }

// keepOneIntact makes sure that a backup that verifies stays. If none in keep does, it moves the newest one that does from remove to
// keep. If there is no such backup it moves all of them, because a later backup may repair their chunks.
func (c *selection) keepOneIntact(ctx context.Context, s Store, results chunkResults, progress Progress) (spared []Spared, err error) {
	if progress == nil {
		progress = func(int64, int64) {}
	}
	var damage error // of the first backup that was tried
	for i, m := range slices.Concat(c.keep, c.remove) {
		bad, err := results.check(ctx, s, m, progress)
		switch {
		case err != nil:
			return nil, err
		case len(bad) > 0:
			if damage == nil {
				damage = fmt.Errorf("%s: %w", m.ID(), results[bad[0]])
			}
			continue
		case i < len(c.keep):
			return nil, nil
		}
		reason := "it is the last backup of cluster " + m.Cluster + " that verifies"
		if damage != nil {
			reason += fmt.Sprintf(" (%v)", damage)
		}
		i -= len(c.keep)
		c.keep, c.remove = append(c.keep, m), slices.Delete(c.remove, i, i+1)
		return []Spared{{m.ID(), reason}}, nil
	}
	for _, m := range c.remove {
		spared = append(spared, Spared{m.ID(), fmt.Sprintf("no backup of cluster %s verifies (%v)", m.Cluster, damage)})
	}
	c.keep, c.remove = append(c.keep, c.remove...), nil
	return spared, nil
}
