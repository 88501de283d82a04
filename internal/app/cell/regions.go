package cell

import (
	"context"
	"encoding/json"
	"slices"

	"tercet.dev/tercet/internal/app/cell/network"
	"tercet.dev/tercet/internal/app/cell/route"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server"
)

// This file has what a node tells neighbouring regions about the cells.

// Reach returns this node's cell and those that it cannot use. majority is set if it reaches most
// cells, or half with the root. It fails unless the cell serves messages.
func (r *Router) Reach(ctx context.Context) (self route.Cell, unavailable []route.Cell, majority bool, _ error) {
	v, err := r.view(ctx, 0)
	if err != nil {
		return 0, nil, false, err
	}
	unavailable = slices.DeleteFunc(v.IDs(), r.net.Up)
	surplus := len(v.Cells) - 2*len(unavailable)
	majority = surplus > 0 || surplus == 0 && !slices.Contains(unavailable, route.Root)
	return v.Self, unavailable, majority, r.net.Allows(ctx, network.Serve)
}

// PassToRoot has the root serve a request. It fails at once if the root is known to be down.
func (r *Router) PassToRoot(c *server.Call) (int, any, error) {
	if !r.net.Up(route.Root) {
		return 0, nil, network.Unavailable(route.Root)
	}
	return r.passToRoot(c)
}

// Version returns the version of this node's copies of shared tables. It is empty if they have no stamps.
func (r *Router) Version(tables ...string) string {
	if !r.net.View().Versioned {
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
