package region

import (
	_ "embed"
	"net/http"

	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/internal/cell"
	"tercet.dev/tercet/server/internal/cell/route"
)

//go:embed openapi.yaml
var openAPI []byte

// Extension returns the routes.
func (r *Router) Extension() server.Extension {
	const neighbour = auth.Region | auth.Admin
	return server.Extension{OpenAPI: openAPI, Routes: []server.Route{
		{Method: http.MethodGet, Pattern: "/v1/regions", Access: auth.Admin | auth.Monitor, Needs: need.Local, Handle: r.serveStatus},
		{Method: http.MethodGet, Pattern: "/v1/regions/{region}/probe", Access: neighbour, Needs: need.Leader, Handle: r.serveProbe},
		{Method: http.MethodGet, Pattern: "/v1/regions/{region}/policy", Access: neighbour, Needs: need.Leader, Handle: r.servePolicy},
		{Method: http.MethodPost, Pattern: "/v1/regions/{region}/refresh", Access: neighbour, Needs: need.Leader, Handle: r.serveRefresh},
		{Method: http.MethodGet, Pattern: "/v1/topics/{topic}/residency", Access: auth.Observe, Needs: need.Leader, Handle: r.serveResidency},
		{Method: http.MethodPut, Pattern: "/v1/topics/{topic}/residency", Access: auth.Admin, Needs: need.Leader, Handle: r.setResidency},
	}}
}

func (r *Router) serveStatus(c *server.Call) (int, any, error) {
	status, err := r.Status(c.Context())
	return http.StatusOK, status, err
}

// checkServing fails unless this node can serve publishes for the region that a neighbour takes it for.
func (r *Router) checkServing(c *server.Call) (*cell.Probe, error) {
	if name := c.Param("region"); name != r.o.Region {
		return nil, errs.New(errs.UnknownRegion, "this cluster is region %s, not %.40q", r.o.Region, name)
	}
	if r.Isolated() {
		return nil, errs.New(errs.NoLeader, "this node has no quorum")
	}
	if _, err := query.Read(c.Context(), r.node, query.Documents{Table: ResidencyTable}); err != nil {
		return nil, err
	}
	if err := r.node.Ready(); err != nil {
		return nil, errs.New(errs.NoLeader, "%s", errs.From(err).Text())
	}
	return r.o.Cells.Probe(c.Context())
}

func (r *Router) serveProbe(c *server.Call) (int, any, error) {
	probe, err := r.checkServing(c)
	return http.StatusOK, probe, err
}

// servePolicy serves the first cell's policy. Another cell's copy goes only to a neighbour that has none, or no later one.
func (r *Router) servePolicy(c *server.Call) (int, any, error) {
	probe, err := r.checkServing(c)
	ctx, q := c.Context(), c.Query()
	switch {
	case err != nil, probe.Cell == route.Root:
	case q.Has("since"):
		err = r.o.Cells.CheckVersion(ctx, q.Get("since"))
	default:
		return r.o.Cells.PassToRoot(c)
	}
	if err != nil {
		return 0, nil, err
	}
	entries, err := r.localPolicy(ctx)
	if err != nil {
		return 0, nil, err
	}
	if entries.Digest() == q.Get("known") {
		return http.StatusNoContent, nil, nil
	}
	return http.StatusOK, entries, nil
}

func (r *Router) serveRefresh(c *server.Call) (int, any, error) {
	n, e := r.Neighbour(c.Param("region"))
	if e != nil {
		return 0, nil, e
	}
	if err := n.refresh(c.Context()); err != nil {
		return 0, nil, errs.New(errs.RegionUnavailable, "cannot update the policy of region %s: %v", n.Region, err)
	}
	return http.StatusNoContent, nil, nil
}
