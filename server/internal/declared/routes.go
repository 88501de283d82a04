package declared

import (
	_ "embed" // for the OpenAPI document
	"net/http"
	"slices"
	"strings"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

//go:embed openapi.yaml
var openAPI []byte

// Extension returns the routes of /v1/declarations.
func (r *Registry) Extension() server.Extension {
	route := func(method string, handle func(*server.Call) (int, any, error)) server.Route {
		return server.Route{Method: method, Pattern: "/v1/declarations", Access: server.Admin, Scoped: true, Needs: need.Leader,
			Handle: func(c *server.Call) (int, any, error) {
				if err := c.NeedLevel(feature.Level10, "the record of a manifest's groups"); err != nil {
					return 0, nil, err
				}
				return handle(c)
			}}
	}
	return server.Extension{OpenAPI: openAPI, Routes: []server.Route{route(http.MethodGet, r.serveList), route(http.MethodPost, r.serveReplace)}}
}

func (r *Registry) serveList(c *server.Call) (int, any, error) {
	all, err := readAll(documents.Linearizable(c.Context(), r.cluster))
	all = slices.DeleteFunc(all, func(d wire.Declaration) bool { return c.Allows(server.Admin, d.Topic) != nil })
	return http.StatusOK, wire.Declarations{Declarations: append([]wire.Declaration{}, all...)}, err
}

func (r *Registry) serveReplace(c *server.Call) (int, any, error) {
	var in wire.Declarations
	if err := c.Decode(&in); err != nil {
		return 0, nil, err
	}
	if len(in.Declarations) == 0 {
		return 0, nil, errs.New(errs.InvalidBody, "declarations is empty")
	}
	source, seen := in.Declarations[0].Source, map[string]bool{}
	for _, d := range in.Declarations {
		if d.Source == "" || d.Source != source || d.Topic == "" || strings.HasSuffix(d.Topic, "*") || seen[d.Topic] {
			return 0, nil, errs.New(errs.InvalidBody, "the declarations need one source, and each the name of a different topic")
		}
		seen[d.Topic] = true
		if err := c.Allows(server.Admin, d.Topic); err != nil {
			return 0, nil, err
		}
		for name, group := range d.Aliases {
			if _, declared := d.Groups[group]; !declared || !request.ValidName(name) || !request.ValidName(group) {
				return 0, nil, errs.New(errs.InvalidBody, "the alias %.300q needs a declared group, and both must be names that HTTP clients can use", name)
			}
		}
	}
	return http.StatusNoContent, nil, r.replace(c.Context(), source, in.Declarations)
}
