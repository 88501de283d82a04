package doctor

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"tercet.dev/tercet/internal/errs"
)

// checkNonMembers reports the given URLs that belong to no member, as when a node that once ran alone has ignored its peers.
func checkNonMembers(f *Facts, report report) {
	if f.cell != "" {
		return // a URL may belong to any cell
	}
	var members []string
	failed := maps.Clone(f.FailedURLs)
	for _, n := range f.Nodes {
		if n.Err != nil && (n.Unreachable || !n.InSync) {
			return // any URL may be another address of this member
		}
		members = append(members, n.ID)
		maps.DeleteFunc(failed, func(url string, _ error) bool { return url == n.URL || strings.HasSuffix(url, "://"+n.HTTP) })
	}
	fix := "add that node with `tercet cluster add NODE` (docs/operating.md#add-or-remove-a-node), or take its URL out of --server; " +
		"`peers` counts only with an empty data directory"
	if len(members) < f.Cluster.IntendedZones { // checkNodes says how the missing zone comes back
		fix = "if that node is being replaced, this ends when it has joined; otherwise correct its URL in --server"
	}
	for _, url := range slices.Sorted(maps.Keys(failed)) {
		status := Warning
		if len(members) == 1 || errors.Is(failed[url], errs.Of(errs.NoLeader)) {
			status = Failure
		}
		report(status, fmt.Sprintf("%s is not a member (members: %s): %v", url, strings.Join(members, ", "), failed[url]), fix)
	}
}
