package server

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/server/internal/request"
)

// A handler serves a request whose path, host, origin and access have been checked. It either responds or returns an error.
type handler func(*exchange) *errs.Error

// The prefixes that divide the route table. They are compared with the raw path, so escaping a prefix does not match it.
const (
	topicPrefix   = "/api/v3/topic/"
	contactPrefix = "/api/messages/"
	adminPrefix   = "/v1/"
	rootPrefix    = "/"
)

// splitPrefix separates a path's prefix from the rest. The prefix is empty unless the path starts with a slash.
func splitPrefix(path string) (prefix, rest string) {
	for _, prefix := range [...]string{topicPrefix, contactPrefix, adminPrefix, rootPrefix} {
		if rest, ok := strings.CutPrefix(path, prefix); ok {
			return prefix, rest
		}
	}
	return "", path
}

// route is one method of one path pattern. An access of 0 needs no credentials.
type route struct {
	method, pattern string
	op              request.Op
	access          Access
	needs           need.Need
	handle          handler
}

// resource is one path pattern with its routes.
type resource struct {
	pattern, prefix string
	segments        []string // the pattern's path segments after the prefix
	routes          []route
	allow           string // the Allow header
}

// routeTable holds all routes. It is searched in order, so the most frequent requests come first.
type routeTable []*resource

// add adds a route. GET also serves HEAD, except for a receive, which has side effects. It is an error if a request could match
// two patterns.
func (t *routeTable) add(r route) error {
	prefix, rest := splitPrefix(r.pattern)
	segments := strings.Split(rest, "/")
	if r.op == request.OpAdmin && (prefix != adminPrefix || rest == "") || len(segments) > request.SegmentsMax {
		return fmt.Errorf("route %s %s: want a path below %s of at most %d segments", r.method, r.pattern, adminPrefix, request.SegmentsMax)
	}
	var res *resource
	for _, known := range *t {
		switch {
		case known.pattern == r.pattern:
			res = known
		case known.prefix == prefix && slices.EqualFunc(known.segments, segments, overlap):
			return fmt.Errorf("route %s %s: %s matches the same requests", r.method, r.pattern, known.pattern)
		}
	}
	if res == nil {
		res = &resource{pattern: r.pattern, prefix: prefix, segments: segments}
		*t = append(*t, res)
	}
	if res.route(r.method) != nil {
		return fmt.Errorf("route %s %s is defined twice", r.method, r.pattern)
	}
	res.routes, res.allow = append(res.routes, r), strings.TrimPrefix(res.allow+", "+r.method, ", ")
	if r.method == http.MethodGet && r.op != request.OpReceive {
		r.method = http.MethodHead
		return t.add(r)
	}
	return nil
}

func variable(segment string) bool { return strings.HasPrefix(segment, "{") }

func overlap(a, b string) bool { return a == b || variable(a) || variable(b) }

// route returns the route for a method, or nil.
func (res *resource) route(method string) *route {
	for i := range res.routes {
		if res.routes[i].method == method {
			return &res.routes[i]
		}
	}
	return nil
}

// find returns the resource that matches decoded path segments, or nil.
func (t routeTable) find(prefix string, segments []string) *resource {
next:
	for _, res := range t {
		if len(res.segments) != len(segments) || res.prefix != prefix {
			continue
		}
		for i, s := range res.segments {
			if !variable(s) && s != segments[i] {
				continue next
			}
		}
		return res
	}
	return nil
}

// match looks a path up in the table and records the route in x.
func (x *exchange) match(prefix, rest string, escaped bool) (handler, Access, *errs.Error) {
	res := x.s.routes.find(prefix, splitPath(rest, escaped, x.Segments[:]))
	if res == nil {
		return nil, 0, errs.Of(errs.NotFound)
	}
	r := res.route(x.R.Method)
	if r == nil {
		x.Op, x.Allow = res.routes[0].op, res.allow
		return nil, 0, errs.New(errs.MethodNotAllowed, "the path allows only %s", res.allow)
	}
	x.Op, x.Pattern, x.Template = r.op, res.pattern, res.segments
	x.Needs = r.needs.For(r.needs == need.Read && x.R.URL.Query().Get("stale") == "true")
	return r.handle, r.access, nil
}

// splitPath splits a path into out and, if escaped, then decodes each segment. It returns nil if out is too short or an escape is invalid.
func splitPath(path string, escaped bool, out []string) []string {
	for n := range out {
		var more bool
		out[n], path, more = strings.Cut(path, "/")
		if escaped {
			var err error
			if out[n], err = url.PathUnescape(out[n]); err != nil {
				break
			}
		}
		if !more {
			return out[:n+1]
		}
	}
	return nil
}
