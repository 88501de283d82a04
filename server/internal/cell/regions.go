package cell

import (
	"context"
	"encoding/json"
	"slices"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// This file has what a node tells neighbouring regions about the cells.

// Probe is the response to a neighbour's probe.
type Probe struct {
	// Leader marks the preferred nodes: the leaders that reach most cells, or half with the root.
	Leader bool `json:"leader"`
	// Cell is the node's cell, and Unavailable are those that it cannot reach.
	Cell        route.Cell   `json:"cell"`
	Unavailable []route.Cell `json:"unavailable,omitempty"`
	// Cluster and Retired are the results of network.View.Clusters.
	Cluster string   `json:"cluster,omitempty"`
	Retired []string `json:"retired,omitempty"`
}

// Probe fails unless the cell serves messages.
func (r *Router) Probe(ctx context.Context) (*Probe, error) {
	v, err := r.view(ctx, 0)
	if err != nil {
		return nil, err
	}
	p := &Probe{Cell: v.Self, Unavailable: slices.DeleteFunc(v.IDs(), r.net.Up)}
	if surplus := len(v.Cells) - 2*len(p.Unavailable); surplus > 0 || surplus == 0 && !slices.Contains(p.Unavailable, route.Root) {
		_, p.Leader = r.node.Leading()
	}
	p.Cluster, p.Retired = v.Clusters()
	return p, r.net.Allows(ctx, network.Serve)
}

// PassToRoot has the root serve a request. It fails at once if the root is known to be down.
func (r *Router) PassToRoot(c *server.Call) (int, any, error) {
	if !r.net.Up(route.Root) {
		return 0, nil, network.Unavailable(route.Root)
	}
	return r.passToRoot(c)
}

// Version returns the version of this node's copies of shared tables. It is empty in a single cluster.
func (r *Router) Version(tables []string) string {
	if r.net.View().Cells == nil {
		return ""
	}
	own, stamps := r.net.Status().Stamps, map[string]network.Stamp{}
	for _, table := range tables {
		stamps[table] = network.Stamp{Root: own[table].Root, Low: own[table].Low}
	}
	raw, _ := json.Marshal(stamps) // plain data
	return string(raw)
}

// CheckVersion returns an error unless the copies in force are at least as late as a Version.
func (r *Router) CheckVersion(ctx context.Context, version string) error {
	var stamps map[string]network.Stamp
	own, older := r.net.Status().Stamps, json.Unmarshal([]byte(version), &stamps) != nil
	for table, s := range stamps {
		older = older || own[table].Root != s.Root || own[table].Low < s.Low
	}
	if older {
		return errs.New(errs.CellUnavailable, "cell %d may have an older configuration than the caller", r.net.View().Self)
	}
	return r.net.Allows(ctx, network.ConfirmCopy)
}
