package cell

import (
	"context"
	_ "embed"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"

	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/internal/cell/control"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

//go:embed openapi.yaml
var openAPI []byte

// pageMax bounds a page of routes.
const pageMax = 1000

// Extension returns the /v1 routes of cells.
func (r *Router) Extension() server.Extension {
	a := api{r}
	root := func(method, pattern string, handle handler) server.Route {
		return server.Route{Method: method, Pattern: pattern, Access: server.Admin, Needs: need.Leader, Handle: r.atRoot(handle, "", need.Leader)}
	}
	return server.Extension{OpenAPI: openAPI, Routes: []server.Route{
		{Method: "GET", Pattern: "/v1/cells", Access: server.Admin | server.Monitor, Needs: need.Local, Handle: a.listCells},
		root("PATCH", "/v1/cells", a.setBalancer),
		root("POST", "/v1/cells/tokens", a.createToken),
		{Method: "POST", Pattern: "/v1/cells/join", Access: server.Admin, Needs: need.Leader, Handle: a.join},
		root("POST", "/v1/cells/{id}/drain", a.setDraining(true)),
		root("POST", "/v1/cells/{id}/resume", a.setDraining(false)),
		root("POST", "/v1/cells/{id}/remove", a.remove),
		{Method: "GET", Pattern: "/v1/routes", Access: server.Observe, Scoped: true, Needs: need.Local, Handle: a.listRoutes},
		{Method: "GET", Pattern: "/v1/topics/{topic}/route", Access: server.Observe, Needs: need.Local, Handle: a.showRoute},
		root("POST", "/v1/topics/{topic}/spread", a.spread),
		root("POST", "/v1/topics/{topic}/move", a.move),
		root("POST", "/v1/topics/{topic}/pin", a.pin(true)),
		root("POST", "/v1/topics/{topic}/unpin", a.pin(false)),
	}}
}

type api struct{ *Router }

func (a api) listCells(c *server.Call) (int, any, error) {
	v := a.net.View()
	out := wire.Cells{Self: int(v.Self), Detached: v.Is(network.Detached), Retired: v.Is(network.Retired), Cells: []wire.Cell{}, Balancer: v.Balancer, Notes: []wire.CellNote{}}
	for _, m := range v.Cells {
		out.Cells = append(out.Cells, a.describe(c.Context(), m))
	}
	if v.Cells != nil {
		out.Notes = a.control.Notes(c.Context())
	}
	return http.StatusOK, out, nil
}

func (a api) describe(ctx context.Context, m *network.Member) wire.Cell {
	statuses := a.net.AllStatuses(ctx, m.ID)
	out := wire.Cell{ID: int(m.ID), State: m.State, ClusterID: m.ClusterID, Up: a.net.Up(m.ID), Nodes: slices.Clone(m.Nodes), Load: control.Load(statuses)}
	if v := a.net.View(); m.ID == v.Self && v.Is(network.Detached) {
		out.Nodes, out.ClusterID = a.net.Members()
	}
	for _, s := range statuses {
		if i := slices.IndexFunc(out.Nodes, func(n wire.CellNode) bool { return n.ID == s.Node }); i >= 0 {
			out.Nodes[i].Version, out.Nodes[i].Leader, out.Level = s.Version, s.Leader, max(out.Level, s.Level)
		}
	}
	out.Pending = a.net.Unconfirmed(m.ID)
	for _, rt := range a.net.View().Routes {
		if rt.Unused() {
			continue
		}
		if slices.Contains(rt.Open, m.ID) {
			out.OpenTopics++
		} else if rt.Holds(m.ID) {
			out.DrainingTopics++
		}
	}
	return out
}

func (a api) setBalancer(c *server.Call) (int, any, error) {
	var in struct {
		Enabled           *bool    `json:"enabled"`
		CPU               *float64 `json:"cpu"`
		Disk              *float64 `json:"disk"`
		LogBytesPerSecond *float64 `json:"logBytesPerSecond"`
		WindowSeconds     *int     `json:"windowSeconds"`
	}
	err := c.Decode(&in)
	if err == nil {
		err = a.control.SetBalancer(c.Context(), func(b *wire.Balancer) {
			*b = wire.Balancer{Enabled: given(in.Enabled, b.Enabled), CPU: given(in.CPU, b.CPU), Disk: given(in.Disk, b.Disk),
				LogBytesPerSecond: given(in.LogBytesPerSecond, b.LogBytesPerSecond), WindowSeconds: given(in.WindowSeconds, b.WindowSeconds)}
		})
	}
	if err != nil {
		return 0, nil, err
	}
	return a.listCells(c)
}

func given[T any](value *T, otherwise T) T {
	if value != nil {
		return *value
	}
	return otherwise
}

func (a api) createToken(c *server.Call) (int, any, error) {
	token, err := a.control.NewToken(c.Context())
	return http.StatusCreated, token, err
}

func (a api) join(c *server.Call) (int, any, error) {
	var in wire.CellToken
	if err := c.Decode(&in); err != nil {
		return 0, nil, err
	}
	m, err := a.control.Join(c.Context(), in.Token)
	if err != nil {
		return 0, nil, err
	}
	return http.StatusOK, a.describe(c.Context(), m), nil
}

func cellParam(c *server.Call) (route.Cell, error) {
	n, err := strconv.ParseUint(c.Param("id"), 10, 16)
	if err != nil {
		return 0, errs.New(errs.InvalidName, "a cell is named by its number")
	}
	return route.Cell(n), nil
}

func (a api) setDraining(draining bool) handler {
	return func(c *server.Call) (int, any, error) {
		cell, err := cellParam(c)
		if err != nil {
			return 0, nil, err
		}
		m, err := a.control.SetDraining(c.Context(), cell, draining)
		if err != nil {
			return 0, nil, err
		}
		return http.StatusOK, a.describe(c.Context(), m), nil
	}
}

func (a api) remove(c *server.Call) (int, any, error) {
	cell, err := cellParam(c)
	if err == nil {
		err = a.control.Remove(c.Context(), cell, c.Query().Get("force") == "true")
	}
	return http.StatusNoContent, nil, err
}

func describeRoute(topic string, rt *route.Route) wire.TopicRoute {
	if rt.Unused() {
		rt = route.Default
	}
	numbers := func(cells []route.Cell) []int {
		out := []int{}
		for _, cell := range cells {
			out = append(out, int(cell))
		}
		return out
	}
	out := wire.TopicRoute{Topic: topic, Epoch: rt.Epoch, Open: numbers(rt.Open), Draining: numbers(rt.Draining), Home: int(rt.Home), Keys: rt.Keys,
		Pinned: rt.Pinned, Changing: rt.Change != nil || rt.Desired.Fenced() || rt.Unsealed() != nil, Reason: rt.Reason}
	if !rt.ChangedAt.IsZero() {
		out.ChangedAt = string(wire.AppendTime(nil, rt.ChangedAt.UnixMilli()))
	}
	return out
}

func (a api) listRoutes(c *server.Call) (int, any, error) {
	limit := 100
	if text := c.Query().Get("limit"); text != "" {
		limit, _ = strconv.Atoi(text)
		if limit < 1 || limit > pageMax {
			return 0, nil, errs.New(errs.BadRequest, "limit must be from 1 to %d", pageMax)
		}
	}
	routes, after, out := a.net.View().Routes, c.Query().Get("after"), wire.TopicRoutes{Routes: []wire.TopicRoute{}}
	for _, topic := range slices.Sorted(maps.Keys(routes)) {
		if topic <= after || routes[topic].Unused() || c.Allows(server.Observe, topic) != nil {
			continue
		}
		if len(out.Routes) == limit {
			out.Next = out.Routes[limit-1].Topic
			break
		}
		out.Routes = append(out.Routes, describeRoute(topic, routes[topic]))
	}
	return http.StatusOK, out, nil
}

func (a api) showRoute(c *server.Call) (int, any, error) {
	topic, v := c.Param("topic"), a.net.View()
	rt := v.Route(topic)
	if v.Cells != nil { // this node's copy may lag
		rt = a.net.Refresh(c.Context(), topic, rt, v.Self)
	}
	out := describeRoute(topic, rt)
	shares, failures := network.Each(rt.Holders(), func(cell route.Cell) (wire.TopicShare, error) {
		share := wire.TopicShare{Cell: int(cell), FirstOffset: route.Qualify(cell, 0), NextOffset: route.Qualify(cell, 0)}
		if !a.net.Up(cell) {
			return share, nil
		}
		t, err := a.net.Query(c.Context(), cell, query.Topic{Name: topic})
		share.Up = err == nil || control.Missing(err)
		if err == nil {
			share.Stored, share.Delayed = t.Next-t.First-t.Dead, t.Delayed
			share.FirstOffset, share.NextOffset = route.Qualify(cell, t.First), route.Qualify(cell, t.Next)
			if t.OldestAt != 0 {
				share.OldestAt = string(wire.AppendTime(nil, t.OldestAt))
			}
		}
		return share, err
	})
	if rt.Unused() && control.Missing(failures[0]) {
		return 0, nil, errs.Of(errs.TopicNotFound)
	}
	if v.Cells != nil {
		out.Shares = shares
	}
	return http.StatusOK, out, nil
}

// editRoute serves a request that gives its topic a route.
func editRoute(c *server.Call, edit func(topic string) (*route.Route, error)) (int, any, error) {
	topic := c.Param("topic")
	if !route.ValidTopic(topic) {
		return 0, nil, errs.New(errs.InvalidName, "only a topic whose name is valid over HTTP can have a route")
	}
	rt, err := edit(topic)
	if err != nil {
		return 0, nil, err
	}
	return http.StatusOK, describeRoute(topic, rt), nil
}

// change gives a topic the placement that an operator has asked for.
func (a api) change(c *server.Call, what string, to func(*route.Route) route.Placement) (int, any, error) {
	reason := what + " on request"
	if p := c.Principal(); p != nil {
		reason += " of " + p.Name
	}
	return editRoute(c, func(topic string) (*route.Route, error) {
		return a.control.Change(c.Context(), topic, reason, func(rt *route.Route) (route.Placement, error) { return to(rt), nil })
	})
}

func (a api) spread(c *server.Call) (int, any, error) {
	return a.change(c, "spread", func(rt *route.Route) route.Placement {
		active := a.net.View().IDs(wire.CellActive)
		roomy := slices.DeleteFunc(slices.Clone(active), func(cell route.Cell) bool { return a.control.Full(c.Context(), cell) })
		if len(roomy) > 1 {
			active = roomy
		}
		return rt.Over(active, wire.KeysHashed)
	})
}

func (a api) move(c *server.Call) (int, any, error) {
	var in wire.TopicMove
	if err := c.Decode(&in); err != nil {
		return 0, nil, err
	}
	if in.Cell == nil || *in.Cell < 0 || *in.Cell >= limits.CellsMax {
		return 0, nil, errs.New(errs.InvalidBody, "cell must be the number of a cell")
	}
	return a.change(c, fmt.Sprintf("moved to cell %d", *in.Cell), func(*route.Route) route.Placement { return route.In(route.Cell(*in.Cell)) })
}

func (a api) pin(pinned bool) handler {
	return func(c *server.Call) (int, any, error) {
		return editRoute(c, func(topic string) (*route.Route, error) { return a.control.Pin(c.Context(), topic, pinned) })
	}
}
