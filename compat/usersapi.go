package compat

import (
	_ "embed"
	"maps"
	"net/http"
	"slices"
	"strings"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/wire"
)

//go:embed openapi.yaml
var openAPI []byte

type usersAPI struct {
	b    UserDocuments
	from string
}

// UsersExtension returns the HTTP routes that manage the Valkey port's users. They change the same replicated users as ACL SETUSER. If from
// names an ACL file, every route returns an error that says so.
func UsersExtension(b UserDocuments, from string) server.Extension {
	u := usersAPI{b, from}
	route := func(method, pattern string, handle func(*server.Call) (int, any, error)) server.Route {
		return server.Route{Method: method, Pattern: pattern, Access: server.Admin, Needs: need.Leader, Handle: func(c *server.Call) (int, any, error) {
			if u.from != "" {
				return 0, nil, errs.New(errs.Precondition, "the users of this node come from the file %s", u.from).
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

func (u usersAPI) list(c *server.Call) (int, any, error) {
	stored, err := documents.Credentials(documents.Linearizable(c.Context(), u.b), usersTable)
	if err != nil {
		return 0, nil, err
	}
	out := wire.ACLUsers{Users: []wire.ACLUser{}}
	for _, name := range slices.Sorted(maps.Keys(stored)) {
		out.Users = append(out.Users, storedUser(name, stored[name].Value))
	}
	return http.StatusOK, out, nil
}

func storedUser(name string, rules []byte) wire.ACLUser {
	return wire.ACLUser{Name: name, Rules: strings.Fields(string(rules))}
}

func errNoUser(name string) error {
	return errs.New(errs.NotFound, "there is no user %q in the cluster", name)
}

func (u usersAPI) show(c *server.Call) (int, any, error) {
	name := c.Param("name")
	a, err := u.b.Query(c.Context(), proto.Query{Kind: proto.QueryDocuments, Table: usersTable, Key: name})
	if err != nil {
		return 0, nil, err
	}
	if len(a.Documents) == 0 {
		return 0, nil, errNoUser(name)
	}
	return http.StatusOK, storedUser(name, a.Documents[0].Value), nil
}

// set replaces all of a user's rules.
func (u usersAPI) set(c *server.Call) (int, any, error) {
	var in wire.ACLRules
	if err := c.Decode(&in); err != nil {
		return 0, nil, err
	}
	name := c.Param("name")
	if !validUser(name) {
		return 0, nil, errs.New(errs.InvalidName, "%q is not a valid user name: use 1 to 1024 characters without spaces", name)
	}
	for _, r := range in.Rules {
		if !validRule(r) {
			return 0, nil, errs.New(errs.InvalidBody, "the rule %q contains spaces", r)
		}
	}
	next, err := changeUser(c.Context(), u.b, name, func(func() (*acl.User, error)) (*acl.User, error) { return acl.NewUser(name).Set(in.Rules...) })
	if err != nil {
		return 0, nil, err
	}
	return http.StatusOK, wire.ACLUser{Name: name, Rules: strings.Fields(next.Rules())}, nil
}

func (u usersAPI) remove(c *server.Call) (int, any, error) {
	name := c.Param("name")
	if name == acl.DefaultName {
		return 0, nil, errs.New(errs.Precondition, "the user default cannot be removed").WithHint("disable it instead: tercet user set default off")
	}
	switch gone, err := deleteUser(c.Context(), u.b, name); {
	case err != nil:
		return 0, nil, err
	case !gone:
		return 0, nil, errNoUser(name)
	}
	announceUsers(c.Context(), u.b, true)
	return http.StatusNoContent, nil, nil
}
