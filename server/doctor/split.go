package doctor

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// OtherCluster is a cluster other than the examined one that responds at one of the given URLs or at a member's address.
type OtherCluster struct {
	URL     string
	Cluster wire.Cluster
}

// otherClusters asks every given URL and every member for its cluster, and returns each cluster other than home and the
// known ones once, and the errors of the URLs that report none.
func otherClusters(ctx context.Context, c *api.Client, home *wire.Cluster, urls, known []string) ([]OtherCluster, map[string]error) {
	scheme, _, _ := strings.Cut(c.Server(), "://")
	for _, member := range home.Nodes {
		if url := scheme + "://" + member.HTTP; member.HTTP != "" && !slices.Contains(urls, url) {
			urls = append(urls, url)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, scrapeTimeout)
	defer cancel()
	views, failures := make([]wire.Cluster, len(urls)), make([]error, len(urls))
	var wg sync.WaitGroup
	for i, url := range urls {
		wg.Go(func() { views[i], failures[i] = c.ClusterAt(ctx, url) })
	}
	wg.Wait()
	seen := map[string]bool{"": true, home.ClusterID: true}
	var others []OtherCluster
	failed := map[string]error{}
	for i, view := range views {
		if failures[i] != nil {
			failed[urls[i]] = failures[i]
		}
		if home.ClusterID != "" && !seen[view.ClusterID] && !slices.Contains(known, view.ClusterID) {
			seen[view.ClusterID] = true
			others = append(others, OtherCluster{urls[i], view})
		}
	}
	return others, failed
}

// survivor returns the member of old that `cluster recover` has moved to recovered: both list its data directory, and only recovered
// reaches it. It is empty if there is none.
func survivor(old, recovered *wire.Cluster) string {
	for _, m := range old.Nodes {
		if m.Unreachable && slices.ContainsFunc(recovered.Nodes, func(n wire.ClusterNode) bool {
			return n.ID == m.ID && n.Incarnation == m.Incarnation && !n.Unreachable
		}) {
			return m.ID
		}
	}
	return ""
}

func checkCluster(f *Facts, report report) string {
	for _, other := range f.OtherClusters {
		old, recovered := &other.Cluster, &f.Cluster
		if survivor(old, recovered) == "" {
			old, recovered = recovered, old
		}
		moved := survivor(old, recovered)
		if moved == "" {
			report(Failure, fmt.Sprintf("two clusters respond: %s, and %s at %s", f.Cluster.ClusterID, other.Cluster.ClusterID, other.URL),
				"list the nodes of one cluster in --server; if one was recovered or restored from the other, stop the old cluster's nodes and keep them down")
			continue
		}
		var running []string
		for _, m := range old.Nodes {
			if !m.Unreachable {
				running = append(running, m.ID)
			}
		}
		names := strings.Join(running, ", ")
		report(Failure, fmt.Sprintf("split brain: %s was recovered as cluster %s, and the old cluster %s still runs on %s", moved, recovered.ClusterID, old.ClusterID, names),
			fmt.Sprintf("take %s away from clients, consume what was published there, and stop them; then move their data directories aside and add them to %s's cluster with `tercet cluster add NODE --server URL`", names, moved))
	}
	return "only " + f.Cluster.ClusterID + " responds"
}
