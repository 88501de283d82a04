// Package aclusers has the HTTP routes that manage the users of the Valkey port.
package aclusers

import (
	_ "embed"
	"maps"
	"net/http"
	"slices"

	"tercet.dev/tercet/compat"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/wire"
)

//go:embed openapi.yaml
var openAPI []byte

type routes struct{ users compat.StoredUsers }

// Extension returns the routes. They change the same replicated users as ACL SETUSER. If from names an ACL file, every
// route returns an error that says so.
func Extension(b compat.UserDocuments, from string) server.Extension {
	u := routes{compat.StoredUsers{Documents: b}}
	route := func(method, pattern string, handle func(*server.Call) (int, any, error)) server.Route {
		return server.Route{Method: method, Pattern: pattern, Access: server.Admin, Needs: need.Leader, Handle: func(c *server.Call) (int, any, error) {
			if from != "" {
				return 0, nil, errs.New(errs.Precondition, "the users of this node come from the file %s", from).
					WithHint("edit the ACL file on every node and run ACL LOAD")
			}
			return handle(c)
		}}
	}
	return server.Extension{OpenAPI: openAPI, Routes: []server.Route{
		route("GET", "/v1/acl/users", u.list),
		route("GET", "/v1/acl/users/{name}", u.show),
		route("PUT", "/v1/acl/users/{name}", u.set),
		route("DELETE", "/v1/acl/users/{name}", u.remove),
	}}
}

func (u routes) list(c *server.Call) (int, any, error) {
	users, err := u.users.All(c.Context())
	if err != nil {
		return 0, nil, err
	}
	out := wire.ACLUsers{Users: []wire.ACLUser{}}
	for _, name := range slices.Sorted(maps.Keys(users)) {
		out.Users = append(out.Users, wire.ACLUser{Name: name, Rules: users[name]})
	}
	return http.StatusOK, out, nil
}

func (u routes) show(c *server.Call) (int, any, error) {
	name := c.Param("name")
	rules, err := u.users.Get(c.Context(), name)
	if err != nil {
		return 0, nil, err
	}
	return http.StatusOK, wire.ACLUser{Name: name, Rules: rules}, nil
}

func (u routes) set(c *server.Call) (int, any, error) {
	var in wire.ACLRules
	if err := c.Decode(&in); err != nil {
		return 0, nil, err
	}
	name := c.Param("name")
	rules, err := u.users.Set(c.Context(), name, in.Rules)
	if err != nil {
		return 0, nil, err
	}
	return http.StatusOK, wire.ACLUser{Name: name, Rules: rules}, nil
}

func (u routes) remove(c *server.Call) (int, any, error) {
	if err := u.users.Delete(c.Context(), c.Param("name")); err != nil {
		return 0, nil, err
	}
	return http.StatusNoContent, nil, nil
}
