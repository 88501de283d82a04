package devcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/local"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/region"
	"tercet.dev/tercet/server/wire"
)

// devPortStep is the distance between the ports of two regions or cells.
const devPortStep = 10

func (o *devOptions) checkRegions() error {
	for i, name := range o.regions {
		if err := region.CheckCode(name); err != nil {
			return fmt.Errorf("--regions %w", err)
		}
		if slices.Contains(o.regions[:i], name) {
			return fmt.Errorf("--regions: %s is listed twice", name)
		}
	}
	if last := max(o.httpPort, o.peerPort, o.valkeyPort+1) + devPortStep*(len(o.regions)-1); last > 65533 {
		return fmt.Errorf("--regions: the last region would begin at port %d; choose lower ports", last)
	}
	return nil
}

// devClusters are the clusters of `tercet dev`: one, or one for each of --regions or --cells.
type devClusters []*local.Cluster

// startClusters starts the first cluster as base describes it, and the others beside it. args are for all nodes, and valkeyArgs for
// those that have a keyspace: of several cells only the first does.
func (o *devOptions) startClusters(base local.Options, args, valkeyArgs []string) (devClusters, error) {
	var tokenFile string
	if base.Token != "" && len(o.regions) > 1 {
		tokenFile = filepath.Join(o.data, "neighbour.token")
		if err := errors.Join(os.MkdirAll(o.data, 0o700), os.WriteFile(tokenFile, []byte(base.Token), 0o600)); err != nil {
			return nil, err
		}
	}
	var clusters devClusters
	for i := range max(len(o.regions), o.cells) {
		options, own := base, slices.Concat(args, valkeyArgs)
		if o.cells > 1 && i > 0 {
			own, options.Env, options.ValkeyPort = append(slices.Clone(args), "--await-cell"), nil, 0
		}
		if len(o.regions) > 0 {
			own = append(own, o.regionArgs(min(i, len(o.regions)-1), tokenFile)...)
		}
		options.Args = func(node int) []string { return slices.Concat(own, o.exposedArgs(&options, node)) }
		if name := o.nameOf(i); name != "" {
			options.Notice = func(line string) { base.Notice(name + ": " + line) }
		}
		options.Data = o.dataOf(i)
		options.HTTPPort += i * devPortStep
		options.PeerPort += i * devPortStep
		if options.ValkeyPort != 0 {
			options.ValkeyPort += i * devPortStep
		}
		cluster, err := local.Start(options)
		if err != nil {
			clusters.each((*local.Cluster).Stop)
			return nil, err
		}
		clusters = append(clusters, cluster)
	}
	return clusters, nil
}

// dataOf returns the directory of the i-th cluster. The first keeps the data of runs without --regions or --cells.
func (o *devOptions) dataOf(i int) string {
	if i == 0 {
		return o.data
	}
	return filepath.Join(o.data, o.nameOf(i))
}

// nameOf returns the name of the i-th cluster in output and paths. A single cluster has none.
func (o *devOptions) nameOf(i int) string {
	switch {
	case o.cells > 1:
		return cellName(i)
	case len(o.regions) > 0:
		return o.regions[i]
	}
	return ""
}

// regionArgs makes all other regions neighbours of the i-th.
func (o *devOptions) regionArgs(i int, tokenFile string) []string {
	args := []string{"--region", o.regions[i]}
	for j, name := range o.regions {
		if j == i {
			continue
		}
		for node := range 3 {
			args = append(args, "--neighbour", fmt.Sprintf("%s=http://127.0.0.1:%d", name, o.httpPort+j*devPortStep+node))
		}
		if tokenFile != "" {
			args = append(args, "--neighbour-token-file", name+"="+tokenFile)
		}
	}
	return args
}

// each calls f for all clusters concurrently, and waits.
func (d devClusters) each(f func(*local.Cluster)) {
	var calls sync.WaitGroup
	for _, c := range d {
		calls.Go(func() { f(c) })
	}
	calls.Wait()
}

// failed delivers the first reason why a cluster cannot go on, until ctx ends.
func (d devClusters) failed(ctx context.Context) <-chan error {
	failed := make(chan error, len(d))
	go d.each(func(c *local.Cluster) {
		select {
		case err := <-c.Failed():
			failed <- err
		case <-ctx.Done():
		}
	})
	return failed
}

// wait returns when all zones are in sync and every node can fail over to the other regions.
func (d devClusters) wait(ctx context.Context, token string) (statuses []launch.Status, err error) {
	for _, c := range d {
		s, e := c.WaitInSync(ctx)
		if e != nil && !errors.Is(e, local.ErrToken) {
			return nil, e
		}
		statuses, err = append(statuses, s), errors.Join(err, e)
	}
	if err != nil {
		return nil, local.ErrToken
	}
	if len(d) == 1 {
		return statuses, nil
	}
	for _, c := range d {
		for _, n := range c.Nodes {
			if err := awaitNeighbours(ctx, n.HTTP, token); err != nil {
				return nil, err
			}
		}
	}
	return statuses, nil
}

// awaitNeighbours waits until a node has reached its neighbours. One that rejects it is not waited for: the node logs a warning.
func awaitNeighbours(ctx context.Context, url, token string) error {
	cl, err := api.New(api.Options{Servers: []string{url}, Token: token})
	if err != nil {
		return err
	}
	defer cl.Close()
	pending := func(n wire.Neighbour) bool {
		return n.State != wire.NeighbourRejecting && (n.State != wire.NeighbourUp || n.Residency == "")
	}
	for {
		if regions, err := cl.Regions(ctx); err == nil && !slices.ContainsFunc(regions.Neighbours, pending) {
			return nil
		}
		if !syncutil.Sleep(ctx, 50*time.Millisecond) {
			return context.Cause(ctx)
		}
	}
}

// urls returns the HTTP addresses of the clusters' nodes, separated by commas.
func (d devClusters) urls() string {
	var urls []string
	for _, c := range d {
		urls = append(urls, c.URLs()...)
	}
	return strings.Join(urls, ",")
}
