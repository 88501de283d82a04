package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"filippo.io/age"
)

// formatSet is the version of a Set.
const formatSet = 1

// setPrefix tells the ID of a set from that of a backup.
const setPrefix = "cells-"

// Set is the manifest of a backup of all cells of an installation. Its members are ordinary backups in the same destination.
type Set struct {
	Format int `json:"format"`
	// Members are sorted by cell.
	Members []Member `json:"cells"`
	// Routes has the route epoch of each topic that has been moved, spread or pinned, read before the first cell was backed up.
	Routes map[string]uint64 `json:"routes,omitempty"`
	// EncryptedRoutes replaces Routes if the backups are encrypted. It is an age file with their JSON.
	EncryptedRoutes []byte `json:"encryptedRoutes,omitempty"`
}

// Member is the backup of one cell in a Set.
type Member struct {
	Cell    int    `json:"cell"`
	Cluster string `json:"clusterId"`
	Backup  string `json:"backup"`
}

// ID names the set after the first cell's backup, which is its newest. IDs sort by creation time.
func (t *Set) ID() string { return setPrefix + t.Members[0].Backup }

// IsSetID reports whether an ID names a set and not a backup.
func IsSetID(id string) bool { return strings.HasPrefix(id, setPrefix) }

func setPath(id string) string { return setDir + "/" + id + ".json" }

// Unlock decrypts Routes. It does nothing if they are not encrypted or there are no identities.
func (t *Set) Unlock(identities []age.Identity) error {
	if t.EncryptedRoutes == nil || len(identities) == 0 {
		return nil
	}
	data, err := decrypt(t.EncryptedRoutes, identities)
	if _, ok := errors.AsType[*age.NoIdentityMatchError](err); ok {
		return fmt.Errorf("%w: %s", ErrIdentity, t.ID())
	}
	if err == nil {
		err = json.Unmarshal(data, &t.Routes)
	}
	if err != nil {
		return fmt.Errorf("%w: the routes in %s: %w", ErrDamaged, setPath(t.ID()), err)
	}
	return nil
}

// Installation is the source of CreateSet.
type Installation struct {
	// Cells are the cells' numbers in ascending order.
	Cells []int
	// Create backs up one cell.
	Create func(ctx context.Context, cell int) (*Manifest, error)
	// Routes returns the value of Set.Routes.
	Routes func(ctx context.Context) (map[string]uint64, error)
}

// CreateSet backs up each cell and then stores the set. If a cell fails, it still backs up the others, but stores no set.
//
// The first cell comes last. It holds the routes, so its backup then knows every route by which another cell's backup was sealed.
func CreateSet(ctx context.Context, s Store, in Installation, to *Recipients) (*Set, error) {
	lock, err := s.Lock(ctx, false) // keeps a prune from running between two cells
	if err != nil {
		return nil, err
	}
	defer lock.Release()
	t := &Set{Format: formatSet, Members: make([]Member, len(in.Cells))}
	var failures error
	for i, cell := range slices.Backward(in.Cells) {
		if i == 0 && failures == nil {
			if t.Routes, err = in.Routes(ctx); err != nil {
				failures = fmt.Errorf("reading the routes: %w", err)
			}
		}
		m, err := in.Create(ctx, cell)
		if err == nil {
			t.Members[i] = Member{cell, m.Cluster, m.ID()}
		} else {
			failures = errors.Join(failures, fmt.Errorf("cell %d: %w", cell, err))
			if ctx.Err() != nil {
				break
			}
		}
	}
	if failures != nil {
		return nil, fmt.Errorf("not all cells were backed up: %w", failures)
	}
	return t, t.put(ctx, s, lock, to)
}

func (t Set) put(ctx context.Context, s Store, lock Lock, to *Recipients) error {
	if to != nil {
		routes, err := json.Marshal(t.Routes)
		if err != nil {
			return err
		}
		if t.EncryptedRoutes, err = to.encrypt(routes); err != nil {
			return err
		}
		t.Routes = nil
	}
	data, err := encodeChecksummed(t)
	if err == nil {
		err = lock.Check(ctx)
	}
	if err != nil {
		return err
	}
	return s.Put(ctx, setPath(t.ID()), data)
}

// FindSet returns the set with the ID.
func FindSet(ctx context.Context, s Store, id string) (*Set, error) {
	all, err := idsIn(ctx, s, setDir)
	if err != nil {
		return nil, err
	}
	if !slices.Contains(all, id) {
		return nil, fmt.Errorf("%w with ID %q in %s", ErrNotFound, id, s.Path(""))
	}
	return readSet(ctx, s, id)
}

func readSet(ctx context.Context, s Store, id string) (*Set, error) {
	data, err := s.Get(ctx, setPath(id))
	if err != nil {
		return nil, err
	}
	t := new(Set)
	switch err = decodeChecksummed(data, t); {
	case err == nil && t.Format != formatSet:
		return nil, fmt.Errorf("%s has format %d, and this release reads format %d: use a later one", s.Path(setPath(id)), t.Format, formatSet)
	case err == nil && (len(t.Members) == 0 || t.ID() != id):
		err = errors.New("it is not the manifest of that set")
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", ErrDamaged, s.Path(setPath(id)), err)
	}
	return t, nil
}

// ListSets returns the sets, oldest first. If some cannot be read, it returns the others and an error.
func ListSets(ctx context.Context, s Store) (all []*Set, err error) {
	names, err := idsIn(ctx, s, setDir)
	for _, id := range names {
		t, readErr := readSet(ctx, s, id)
		err = errors.Join(err, readErr)
		if readErr == nil {
			all = append(all, t)
		}
	}
	return all, err
}

// Backups returns the set's members. If some are missing or damaged, it returns the others and an error.
func (t *Set) Backups(ctx context.Context, s Store) (all []*Manifest, err error) {
	for _, member := range t.Members {
		m, readErr := t.read(ctx, s, member)
		err = errors.Join(err, readErr)
		if readErr == nil {
			all = append(all, m)
		}
	}
	return all, err
}

func (t *Set) read(ctx context.Context, s Store, member Member) (*Manifest, error) {
	m, err := readStored(ctx, s, member.Backup)
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%w: %s is missing (cell %d of %s)", ErrDamaged, s.Path(manifestPath(member.Backup)), member.Cell, t.ID())
	}
	return m, err
}

// pruneSets is the part of a prune's plan that concerns sets.
type pruneSets struct {
	sets []*Set
	// damaged are the unreadable sets that were named for deletion.
	damaged []string
	// named are the backups to delete, with sets replaced by their members. kept are the members of the newest sets.
	named, kept map[string]bool
}

// planSets keeps the newest sets of each installation whole. Otherwise the backups of failed runs, which belong to no set, would
// displace their members.
func planSets(ctx context.Context, s Store, o PruneOptions) (p pruneSets, err error) {
	all, err := idsIn(ctx, s, setDir)
	if err != nil {
		return p, err
	}
	p.named, p.kept = make(map[string]bool), make(map[string]bool)
	for _, id := range o.Delete {
		p.named[id] = true
		if IsSetID(id) && !slices.Contains(all, id) {
			return p, fmt.Errorf("%w with ID %q in %s", ErrNotFound, id, s.Path(""))
		}
	}
	newer := make(map[string]int) // by the first cell's cluster
	for _, id := range slices.Backward(all) {
		t, err := readSet(ctx, s, id)
		if err != nil && p.named[id] && (o.Force || errors.Is(err, ErrDamaged)) {
			p.damaged = append(p.damaged, id)
			continue
		} else if err != nil {
			return p, fmt.Errorf("nothing was deleted: %w", err)
		}
		p.sets = append(p.sets, t)
		marks := p.named
		if !p.named[id] {
			newer[t.Members[0].Cluster]++
			if newer[t.Members[0].Cluster] > o.Keep {
				continue
			}
			marks = p.kept
		}
		for _, m := range t.Members {
			marks[m.Backup] = true
		}
	}
	return p, nil
}

// obsolete returns the sets that lack a member when only the given backups remain.
func (p *pruneSets) obsolete(remaining map[string]bool) []string {
	ids := p.damaged
	for _, t := range p.sets {
		if slices.ContainsFunc(t.Members, func(m Member) bool { return !remaining[m.Backup] }) {
			ids = append(ids, t.ID())
		}
	}
	slices.Sort(ids)
	return ids
}
