package api

import (
	"slices"
	"strings"
)

// ServersOf returns the servers for the values of TERCET_URL and TERCET_NODES. `tercet dev` sets the first to one node, for
// clients that take no list, and the second to all. That counts only while it has the first, which a project may override.
func ServersOf(urls, nodes string) []string {
	servers, all := splitURLs(urls), splitURLs(nodes)
	if len(servers) != 1 {
		return servers
	}
	first := slices.IndexFunc(all, func(node string) bool {
		return strings.TrimRight(node, "/") == strings.TrimRight(servers[0], "/")
	})
	if first < 0 {
		return servers
	}
	return slices.Concat(servers, all[:first], all[first+1:])
}

func splitURLs(list string) []string { return strings.Fields(strings.ReplaceAll(list, ",", " ")) }
