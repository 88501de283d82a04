package server

import (
	"strings"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/server/internal/admin"
	"tercet.dev/tercet/server/internal/request"
)

// listRoutes returns all routes of a server, the most frequent first.
func (s *Server) listRoutes(o Options) []route {
	const topic = topicPrefix + "{topic}"
	const group = topic + "/consumer/{group}"
	routes := []route{
		{"POST", topic, request.OpSend, Publish, need.Leader, (*exchange).send},
		{"POST", topic + "/batch", request.OpBatch, Publish, need.Leader, (*exchange).sendBatch},
		{"POST", group, request.OpReceive, Receive, need.Leader, s.resolvingGroup((*exchange).receive)},
		{"POST", group + "/acknowledge", request.OpAcknowledge, Receive, need.Leader, s.resolvingGroup((*exchange).acknowledgeMany)},
		{"POST", group + "/extend", request.OpExtend, Receive, need.Leader, s.resolvingGroup((*exchange).extendMany)},
		{"POST", group + "/id/{messageId}", request.OpReceiveID, Receive, need.Leader, s.resolvingGroup((*exchange).receiveID)},
		{"DELETE", group + "/lease/{receiptHandle}", request.OpAcknowledge, Receive, need.Leader, s.resolvingGroup((*exchange).acknowledge)},
		{"PATCH", group + "/lease/{receiptHandle}", request.OpExtend, Receive, need.Leader, s.resolvingGroup((*exchange).extend)},
		{"PATCH", group + "/lease/{receiptHandle}/visibility", request.OpExtend, Receive, need.Leader, s.resolvingGroup((*exchange).extend)},

		{"GET", "/livez", request.OpHealth, 0, need.Local, (*exchange).livez},
		{"GET", "/readyz", request.OpHealth, 0, need.Local, (*exchange).readyz},
		{"GET", "/healthz", request.OpHealth, 0, need.Local, (*exchange).healthz},
		{"GET", "/metrics", request.OpOther, Observe, need.Local, (*exchange).showMetrics},
		{"GET", "/metrics/topics", request.OpOther, Observe | request.SomeTopics, need.Leader, (*exchange).topicMetrics},
		{"GET", "/v1/openapi.yaml", request.OpAdmin, 0, need.Local, (*exchange).openAPIYAML},
		{"GET", "/v1/openapi.json", request.OpAdmin, 0, need.Local, (*exchange).openAPIJSON},
	}
	if s.pages != nil {
		routes = append(routes, route{"GET", "/", request.OpOther, 0, need.Local, (*exchange).servePage})
	}
	if s.contact != nil {
		routes = append(routes,
			route{"POST", contactPrefix + "produce", request.OpSend, Publish, need.Leader, (*exchange).contactProduce},
			route{"GET", contactPrefix + "consume", request.OpReceive, Receive, need.Leader, (*exchange).contactConsume},
			route{"POST", contactPrefix + "acknowledge", request.OpAcknowledge, Receive, need.Leader, (*exchange).contactAcknowledge})
	}
	options := admin.Options{Members: o.Backend, Version: o.Version, VirtualClock: o.VirtualClock, OpenValkeyPorts: o.OpenValkeyPorts}
	for _, extension := range o.Extensions {
		if extension.Due != nil {
			options.Due = append(options.Due, extension.Due)
		}
		if extension.PlanRedrive != nil {
			options.PlanRedrive = extension.PlanRedrive
		}
		if extension.Busy != nil {
			options.Busy = append(options.Busy, extension.Busy)
		}
	}
	options.Names = s.declared
	for _, r := range admin.Routes(options) {
		serve := func(x *exchange) *errs.Error { return r.Serve(&x.Context) }
		if strings.Contains(r.Pattern, "/{group}/") { // the group itself is read, created and deleted by its own name
			serve = s.resolvingGroup(serve)
		}
		routes = append(routes, route{r.Method, r.Pattern, request.OpAdmin, r.Access, r.Needs, serve})
	}
	for _, extension := range o.Extensions {
		for _, r := range extension.Routes {
			if r.Scoped {
				r.Access |= request.SomeTopics
			}
			routes = append(routes, route{r.Method, r.Pattern, request.OpAdmin, r.Access, r.Needs, r.serve})
		}
	}
	return routes
}

// route finds the request's handler and the access that it needs, and validates the names in the path. Paths are never cleaned or
// redirected, so a name cannot select another route.
func (x *exchange) route() (handler, Access, *errs.Error) {
	// RawPath is set if decoding would hide an escape such as %2F. Such a path is split first and decoded afterwards.
	path, escaped := x.R.URL.Path, false
	if raw := x.R.URL.RawPath; raw != "" {
		path, escaped = raw, true
	}
	prefix, rest := splitPrefix(path)
	switch {
	case prefix == topicPrefix:
		return x.routeLocal(rest, escaped)
	case prefix == adminPrefix:
		return x.routeAdmin(rest, escaped)
	case prefix == contactPrefix && x.s.contact != nil:
		x.Topic = x.s.contact.Topic()
	case strings.HasPrefix(path, regionsPrefix) && x.s.regions != nil:
		return x.routeRegion(path[len(regionsPrefix):], escaped)
	case strings.HasPrefix(path, pagesPrefix) && x.s.pages != nil:
		rest = "" // the console's pages are served by the route for /
	}
	return x.match(prefix, rest, false) // these routes have no variables to decode
}

// routeTopic routes a path under /api/v3/topic/.
func (x *exchange) routeTopic(rest string, escaped bool) (handler, Access, *errs.Error) {
	h, access, e := x.match(topicPrefix, rest, escaped)
	x.Topic, x.Group = x.Segments[0], x.Segments[2]
	switch {
	case e != nil:
		return nil, 0, e
	case !request.ValidName(x.Topic):
		return nil, 0, errs.New(errs.InvalidName, "the topic's name is not valid")
	case !x.Op.Publishes() && !request.ValidName(x.Group):
		return nil, 0, errs.New(errs.InvalidName, "the consumer group's name is not valid")
	}
	return h, access, nil
}

// routeAdmin routes a path under /v1/. Here a topic may be any Valkey key, percent-encoded.
func (x *exchange) routeAdmin(rest string, escaped bool) (handler, Access, *errs.Error) {
	h, access, e := x.match(adminPrefix, rest, escaped)
	for i, s := range x.Template {
		switch s {
		case "{topic}":
			x.Topic = x.Segments[i]
			if len(x.Topic) == 0 || len(x.Topic) > limits.KeyBytesMax {
				return nil, 0, errs.New(errs.InvalidName, "a topic name must have 1 to %d bytes", limits.KeyBytesMax)
			}
			if kv.Qualified(x.Topic) {
				return nil, 0, errs.New(errs.InvalidName, "the topic name is reserved for Valkey databases other than 0")
			}
		case "{group}":
			x.Group = x.Segments[i]
			if len(x.Group) == 0 || len(x.Group) > limits.KeyBytesMax {
				return nil, 0, errs.New(errs.InvalidName, "a consumer group name must have 1 to %d bytes", limits.KeyBytesMax)
			}
		}
	}
	if access == Receive && x.s.regions != nil && x.s.regions.HasNeighbours() && strings.HasPrefix(x.Topic, limits.OutboxPrefix) {
		access = Admin // an outbox topic holds another region's messages, which local consumers must not read
	}
	return h, access, e
}
