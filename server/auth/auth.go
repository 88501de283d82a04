// Package auth authenticates requests and checks their scopes. It accepts bearer tokens from the configuration and the replicated state,
// and JWTs from OpenID Connect issuers. The HTTP server and the Valkey front end both use it.
//
// This package is part of Tercet's implementation. Applications should use server/client or server/node.
package auth

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Access is a set of permissions.
type Access uint8

// The kinds of access.
const (
	// Publish is the permission to send messages to a topic.
	Publish Access = 1 << iota
	// Receive is the permission to lease, acknowledge, extend, release or read the messages of a topic.
	Receive
	// Admin is the permission to change or show topics, groups and the cluster.
	Admin
	// Monitor is the permission to read metrics and status, but never a payload.
	Monitor
	// Region is the permission of a neighbouring region's cluster to read the hashes of publishers' tokens and to publish on their behalf.
	Region

	// Look is Receive or Admin: either allows reading a topic's statistics, without payloads.
	Look = Receive | Admin
	// Observe is Look or Monitor: the access that metrics and counters need.
	Observe = Look | Monitor
)

var accessNames = []struct {
	access Access
	name   string
}{{Publish, "publish"}, {Receive, "receive"}, {Admin, "admin"}, {Monitor, "monitor"}, {Region, "region"}}

// String returns the permissions' names as written in a scope.
func (a Access) String() string {
	var names []string
	for _, n := range accessNames {
		if a&n.access != 0 {
			names = append(names, n.name)
		}
	}
	return strings.Join(names, ",")
}

// A Scope grants permissions on the topics that match a pattern, and is written like "publish,receive:orders-*". Without a pattern it
// applies to all topics and to the cluster itself.
type Scope struct {
	Access Access
	// Prefix is the topic pattern without its trailing asterisk. Exact is set if the pattern has no asterisk and so names one topic.
	Prefix string
	Exact  bool
}

// ParseScope parses a scope such as "publish,receive:orders-*". A pattern is a topic's name, or a prefix of one followed by an asterisk.
func ParseScope(s string) (Scope, error) {
	names, pattern, limited := strings.Cut(s, ":")
	var scope Scope
next:
	for name := range strings.SplitSeq(names, ",") {
		for _, n := range accessNames {
			if name == n.name {
				scope.Access |= n.access
				continue next
			}
		}
		return Scope{}, fmt.Errorf("scope %q: want publish, receive, admin, monitor or region, joined by commas, and optionally :TOPIC or :PREFIX*", s)
	}
	if !limited {
		return scope, nil
	}
	prefix, wild := strings.CutSuffix(pattern, "*")
	if pattern == "" || strings.Contains(prefix, "*") {
		return Scope{}, fmt.Errorf("scope %q: want a topic's name or a prefix followed by one *", s)
	}
	scope.Prefix, scope.Exact = prefix, !wild
	return scope, nil
}

// ParseScopes parses a list of scopes, which must not be empty.
func ParseScopes(list []string) ([]Scope, error) {
	if len(list) == 0 {
		return nil, errors.New("at least one scope is required")
	}
	scopes := make([]Scope, 0, len(list))
	for _, s := range list {
		scope, err := ParseScope(s)
		if err != nil {
			return nil, err
		}
		scopes = append(scopes, scope)
	}
	return scopes, nil
}

// String returns the scope as it is written.
func (s Scope) String() string {
	switch {
	case s.Exact:
		return s.Access.String() + ":" + s.Prefix
	case s.Prefix == "":
		return s.Access.String()
	}
	return s.Access.String() + ":" + s.Prefix + "*"
}

// covers reports whether the scope includes the topic named pattern or, with wild, every topic with that prefix.
func (s Scope) covers(pattern string, wild bool) bool {
	if s.Exact {
		return !wild && pattern == s.Prefix
	}
	return strings.HasPrefix(pattern, s.Prefix)
}

// Principal is an authenticated caller. A nil Principal means that authentication is off, and may do everything.
type Principal struct {
	// Name is the token's name, or a JWT's issuer and subject. It is for display and logs.
	Name   string
	scopes []Scope
	limits Limits
	// key identifies the principal for rate limits and quotas.
	key    string
	stored bool
}

// Stored reports whether the principal is a token of the replicated table. p may be nil.
func (p *Principal) Stored() bool { return p != nil && p.stored }

// Allows reports whether the principal has any of the permissions in access on a topic. An empty topic means the whole cluster.
func (p *Principal) Allows(access Access, topic string) bool {
	return p.allows(access, topic, topic == "")
}

// AllowsPattern reports whether the principal has any of the permissions in access on every topic that matches a pattern: a name, or a
// prefix followed by an asterisk.
func (p *Principal) AllowsPattern(access Access, pattern string) bool {
	prefix, wild := strings.CutSuffix(pattern, "*")
	return p.allows(access, prefix, wild || prefix == "")
}

func (p *Principal) allows(access Access, pattern string, wild bool) bool {
	return p == nil || slices.ContainsFunc(p.scopes, func(s Scope) bool { return s.Access&access != 0 && s.covers(pattern, wild) })
}

// AllowsSome reports whether the principal has any of the permissions in access on at least one topic or pattern.
func (p *Principal) AllowsSome(access Access) bool {
	return p == nil || slices.ContainsFunc(p.scopes, func(s Scope) bool { return s.Access&access != 0 })
}
