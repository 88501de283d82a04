package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// NoCell is the cell argument of Select for a user who has named none.
const NoCell = -1

// Select returns the backup to restore. id may name a backup or a set, or be empty for the cell's newest backup. A backup that was
// taken before its cluster had cells counts as one of the first cell.
func Select(ctx context.Context, s Store, id string, cell int) (*Manifest, error) {
	if IsSetID(id) {
		t, err := FindSet(ctx, s, id)
		if err != nil {
			return nil, err
		}
		var cells []int
		for _, member := range t.Members {
			cells = append(cells, member.Cell)
			if member.Cell == cell {
				return t.read(ctx, s, member)
			}
		}
		return nil, wrongCell(id, cell, cells)
	}
	m, err := Find(ctx, s, id)
	switch {
	case err != nil:
		return nil, err
	case id == "":
		return selectNewest(ctx, s, cell, m.Cell != nil)
	case cell != NoCell && cell != m.cell():
		return nil, wrongCell("backup "+id, cell, []int{m.cell()})
	}
	return m, nil
}

// selectNewest returns a cell's newest backup if all its backups are of one cluster. Otherwise the
// newest may be that of an empty replacement or of a rehearsal, and only the user can tell.
func selectNewest(ctx context.Context, s Store, cell int, cellRequired bool) (*Manifest, error) {
	all, unreadable := List(ctx, s)
	cells, clusters := make(map[int]bool), make(map[string]bool)
	var newest []*Manifest // of each cluster
	for _, m := range slices.Backward(all) {
		cells[m.cell()] = true
		if (cell == NoCell || cell == m.cell()) && !clusters[m.Cluster] {
			clusters[m.Cluster], newest = true, append(newest, m)
		}
	}
	var choices strings.Builder
	for _, m := range newest {
		fmt.Fprintf(&choices, "\n  --id %s  the newest of cluster %s, %d bytes", m.ID(), m.Cluster, m.Size())
	}
	switch {
	case cell == NoCell && cellRequired, len(newest) == 0 && unreadable == nil:
		return nil, wrongCell(s.Path(""), cell, slices.Sorted(maps.Keys(cells)))
	case unreadable != nil:
		return nil, fmt.Errorf("%w; its cluster is unknown, so choose a backup with --id%s", unreadable, &choices)
	case len(newest) > 1:
		return nil, fmt.Errorf("%w; %s holds backups of %d clusters:%s", ErrIDRequired, s.Path(""), len(newest), &choices)
	}
	return newest[0], nil
}

func wrongCell(where string, cell int, cells []int) error {
	list := strings.ReplaceAll(strings.Trim(fmt.Sprint(cells), "[]"), " ", ", ")
	if cell == NoCell {
		return fmt.Errorf("%w; %s holds these cells: %s", ErrCellRequired, where, list)
	}
	return fmt.Errorf("%w of cell %d; %s holds these cells: %s", ErrNotFound, cell, where, list)
}
