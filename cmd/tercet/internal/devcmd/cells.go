package devcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/local"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

func cellName(i int) string { return "cell-" + strconv.Itoa(i) }

// cellDir returns the directory of the i-th cell after the first.
func (o *devOptions) cellDir(i int) string { return filepath.Join(o.data, cellName(i)) }

// checkCells validates --cells. Without the flag, it selects the cells that the data directory holds.
func (o *devOptions) checkCells() error {
	source := fmt.Sprintf("--cells %d", o.cells)
	if !o.addCells {
		for o.cells = 1; ; o.cells++ {
			if _, err := os.Stat(o.cellDir(o.cells)); err != nil {
				break
			}
		}
		source = fmt.Sprintf("%s holds %d cells", o.data, o.cells)
	}
	switch {
	case o.cells < 1:
		return fmt.Errorf("%s: want at least 1", source)
	case o.cells == 1:
		return nil
	case len(o.regions) > 1:
		return fmt.Errorf("%s: cells and several --regions would use the same ports; run one tercet dev for each, with its own --data and ports", source)
	case o.cells-1 > (65533-max(o.httpPort, o.peerPort))/devPortStep:
		return fmt.Errorf("%s: the last cell's ports would be above 65535; choose fewer cells or lower ports", source)
	}
	flags := make(map[int]string)
	for _, r := range []struct {
		flag               string
		first, each, cells int
	}{{"--http-port", o.httpPort, 3, o.cells}, {"--peer-port", o.peerPort, 3, o.cells}, {"--valkey-port", o.valkeyPort, o.valkeyPorts(), 1}} {
		for i := range r.each * r.cells {
			port := r.first + i/r.each*devPortStep + i%r.each
			if other := flags[port]; other != "" {
				return fmt.Errorf("%s: %s and %s would both use port %d; choose fewer cells or ports further apart", source, other, r.flag, port)
			}
			flags[port] = r.flag
		}
	}
	return nil
}

// joinCells adds the clusters after the first to the installation, waits until every node reaches them, and returns each cluster's
// cell number. That is -1 for a cluster that is no cell and is not to be added.
func (a *app) joinCells(ctx context.Context, clusters devClusters, o devOptions, token string) (numbers []int, err error) {
	clients := make([]*api.Client, len(clusters))
	for i, c := range clusters {
		if clients[i], err = api.New(api.Options{Servers: c.URLs(), Token: token, UserAgent: "tercet/" + a.Version, Patience: time.Minute}); err != nil {
			return nil, err
		}
		defer clients[i].Close()
	}
	before, err := clients[0].Cells(ctx)
	if err != nil {
		return nil, err
	}
	numbers = []int{0}
	for i := 1; i < len(clusters); i++ {
		status, err := awaitMembers(ctx, clients[i])
		if err != nil {
			return nil, err
		}
		at := slices.IndexFunc(before.Cells, func(c wire.Cell) bool { return c.ClusterID == status.ClusterID })
		switch {
		case at >= 0 && before.Cells[at].State != wire.CellJoining:
			numbers = append(numbers, before.Cells[at].ID)
		case at < 0 && !o.addCells:
			a.Note("the cluster in %s is not a cell: delete that directory, or add it with --cells %d", o.cellDir(i), len(clusters))
			numbers = append(numbers, -1)
		default:
			cell, err := clients[0].AddCell(ctx, clients[i])
			if err != nil {
				return nil, fmt.Errorf("adding the cluster in %s as a cell: %w", o.cellDir(i), err)
			}
			numbers = append(numbers, cell.ID)
		}
	}
	for _, c := range before.Cells {
		if !slices.Contains(numbers, c.ID) {
			a.Note("cell %d is not among the started clusters; its messages wait until it runs", c.ID)
		}
	}
	if len(clusters) == 1 {
		return numbers, nil
	}
	for i, c := range clusters {
		if numbers[i] >= 0 {
			err = errors.Join(err, awaitCells(ctx, clients[i], c, numbers))
		}
	}
	return numbers, err
}

// awaitMembers waits until all three nodes of a cluster are in sync, which adding it needs.
func awaitMembers(ctx context.Context, cl *api.Client) (wire.Cluster, error) {
	for {
		s, err := cl.Cluster(ctx)
		if err != nil || s.Leader != "" && len(s.InSync) >= 3 {
			return s, err
		}
		if !syncutil.Sleep(ctx, 50*time.Millisecond) {
			return s, context.Cause(ctx)
		}
	}
}

// awaitCells waits until each node of a cluster reaches the cells with the given numbers.
func awaitCells(ctx context.Context, cl *api.Client, cluster *local.Cluster, numbers []int) error {
	for _, url := range cluster.URLs() {
		for {
			view, err := cl.CellsAt(ctx, url)
			pending := func(id int) bool {
				return id >= 0 && !slices.ContainsFunc(view.Cells, func(c wire.Cell) bool { return c.ID == id && c.Up && c.State != wire.CellJoining })
			}
			if err == nil && (view.Detached || slices.Max(numbers) == 0 || !slices.ContainsFunc(numbers, pending)) {
				break
			}
			if !syncutil.Sleep(ctx, 50*time.Millisecond) {
				return context.Cause(ctx)
			}
		}
	}
	return nil
}
