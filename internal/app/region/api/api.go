// Package api serves the /v1 routes of region failover.
package api

import (
	_ "embed"
	"net/http"
	"regexp"

	"tercet.dev/tercet/internal/access/need"
	"tercet.dev/tercet/internal/app/cell"
	"tercet.dev/tercet/internal/app/cell/route"
	"tercet.dev/tercet/internal/app/region"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire"
)

//go:embed openapi.yaml
var openAPI []byte

// topicName matches the topics that can be published to over HTTP. Only those fail over.
var topicName = regexp.MustCompile(`^[A-Za-z0-9_-]{1,256}$`)

// Extension returns the routes.
func Extension(r *region.Router, cells *cell.Router) server.Extension {
	const neighbour = auth.Region | auth.Admin
	h := handlers{r, cells}
	return server.Extension{OpenAPI: openAPI, Routes: []server.Route{
		{Method: http.MethodGet, Pattern: "/v1/regions", Access: auth.Admin | auth.Monitor, Needs: need.Local, Handle: h.status},
		{Method: http.MethodGet, Pattern: "/v1/regions/{region}/probe", Access: neighbour, Needs: need.Leader, Handle: h.probe},
		{Method: http.MethodGet, Pattern: "/v1/regions/{region}/policy", Access: neighbour, Needs: need.Leader, Handle: h.policy},
		{Method: http.MethodPost, Pattern: "/v1/regions/{region}/refresh", Access: neighbour, Needs: need.Leader, Handle: h.refresh},
		{Method: http.MethodGet, Pattern: "/v1/topics/{topic}/residency", Access: auth.Observe, Needs: need.Leader, Handle: h.residency},
		{Method: http.MethodPut, Pattern: "/v1/topics/{topic}/residency", Access: auth.Admin, Needs: need.Leader, Handle: h.setResidency},
	}}
}

type handlers struct {
	router *region.Router
	cells  *cell.Router
}

func (h handlers) status(c *server.Call) (int, any, error) {
	status, err := h.router.Status(c.Context())
	return http.StatusOK, status, err
}

// checkLocal catches a neighbour that has this cluster's URL under another region's name.
func (h handlers) checkLocal(c *server.Call) error {
	if name := c.Param("region"); name != h.router.Local() {
		return errs.New(errs.UnknownRegion, "this cluster is region %s, not %.40q", h.router.Local(), name)
	}
	return nil
}

func (h handlers) probe(c *server.Call) (int, any, error) {
	if err := h.checkLocal(c); err != nil {
		return 0, nil, err
	}
	probe, err := h.router.Probe(c.Context())
	if err != nil {
		return 0, nil, err
	}
	self, unavailable, majority, err := h.cells.Reach(c.Context())
	return http.StatusOK, region.Probe{Leader: probe.Leader && majority, Cell: &self, Unavailable: unavailable}, err
}

// policy serves the first cell's policy. Another cell's copy goes only to a neighbour that has none, or no later one.
func (h handlers) policy(c *server.Call) (int, any, error) {
	if err := h.checkLocal(c); err != nil {
		return 0, nil, err
	}
	self, _, _, err := h.cells.Reach(c.Context())
	switch q := c.Query(); {
	case err != nil, self == route.Root, q.Get("known") == region.Entries{}.Digest():
	case q.Has("since"):
		err = h.cells.CheckVersion(c.Context(), q.Get("since"))
	default:
		return h.cells.PassToRoot(c)
	}
	if err != nil {
		return 0, nil, err
	}
	entries, err := h.router.Policy(c.Context(), h.cells.Version)
	if err == nil && entries.Digest() == c.Query().Get("known") {
		return http.StatusNoContent, nil, nil
	}
	return http.StatusOK, entries, err
}

func (h handlers) refresh(c *server.Call) (int, any, error) {
	n, e := h.router.Neighbour(c.Param("region"))
	if e != nil {
		return 0, nil, e
	}
	if err := n.Refresh(c.Context()); err != nil {
		return 0, nil, errs.New(errs.RegionUnavailable, "cannot update the policy of region %s: %v", n.Region, err)
	}
	return http.StatusNoContent, nil, nil
}

func (h handlers) residency(c *server.Call) (int, any, error) {
	residency, err := h.router.Residency(c.Context(), c.Param("topic"))
	return http.StatusOK, residency, err
}

func (h handlers) setResidency(c *server.Call) (int, any, error) {
	var in struct {
		Residency string `json:"residency"`
	}
	if err := c.Decode(&in); err != nil {
		return 0, nil, err
	}
	strict, ok := region.ParseResidency(in.Residency)
	if !ok || in.Residency == "" {
		return 0, nil, errs.New(errs.InvalidBody, "residency must be %s or %s", wire.ResidencyStrict, wire.ResidencyFailover)
	}
	if !topicName.MatchString(c.Param("topic")) {
		return 0, nil, errs.New(errs.InvalidName, "the topic's name is not valid")
	}
	residency, err := h.router.SetResidency(c.Context(), c.Param("topic"), strict)
	return http.StatusOK, residency, err
}
