package server

import (
	"cmp"
	"fmt"
	"strings"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/internal/admin"
	"tercet.dev/tercet/server/internal/request"
)

// adminPath is one path below /v1 and what its methods do.
type adminPath struct {
	pattern  string
	segments []string // behind /v1/
	// allow is the value of the Allow header.
	allow   string
	methods map[string]adminMethod
}

type adminMethod struct {
	access Access
	handle handler
}

// adminPaths is everything below /v1. Paths are found by their segments one after the other: there are few, and none
// of them is asked for often.
type adminPaths []*adminPath

// add adds a method of a path. Two paths that one request could mean are a mistake of the program.
func (p *adminPaths) add(method, pattern string, access Access, h handler) error {
	rest, ok := strings.CutPrefix(pattern, adminPrefix)
	segments := strings.Split(rest, "/")
	if !ok || len(segments) > request.SegmentsMax || rest == "" {
		return fmt.Errorf("route %s %s: want a path below %s of at most %d segments", method, pattern, adminPrefix, request.SegmentsMax)
	}
	var at *adminPath
	for _, known := range *p {
		switch {
		case known.pattern == pattern:
			at = known
		case overlap(known.segments, segments):
			return fmt.Errorf("route %s %s: %s matches the same requests", method, pattern, known.pattern)
		}
	}
	if at == nil {
		at = &adminPath{pattern: pattern, segments: segments, methods: make(map[string]adminMethod)}
		*p = append(*p, at)
	}
	names := []string{method}
	if method == "GET" {
		names = append(names, "HEAD")
	}
	for _, m := range names {
		if _, ok := at.methods[m]; ok {
			return fmt.Errorf("route %s %s is defined twice", m, pattern)
		}
		at.methods[m] = adminMethod{access, h}
		if at.allow != "" {
			at.allow += ", "
		}
		at.allow += m
	}
	return nil
}

func variable(segment string) bool { return strings.HasPrefix(segment, "{") }

// overlap reports whether some path fits both. A word is found before a variable, so only words that differ tell two
// paths apart.
func overlap(a, b []string) bool {
	if len(a) != len(b) {
		return false
	}
	for i := range a {
		if a[i] != b[i] && !variable(a[i]) && !variable(b[i]) {
			return false
		}
	}
	return true
}

// find returns the path that the segments fit.
func (p adminPaths) find(segments []string) *adminPath {
next:
	for _, path := range p {
		if len(path.segments) != len(segments) {
			continue
		}
		for i, s := range path.segments {
			if s != segments[i] && !variable(s) {
				continue next
			}
		}
		return path
	}
	return nil
}

// routeAdmin routes below /v1/. A topic here may be any key of the Valkey front end, percent-encoded.
func (x *exchange) routeAdmin(rest string, escaped bool) (handler, Access, *errs.Error) {
	seg := &x.Segments
	n := segments(rest, escaped, seg[:])
	var path *adminPath
	if n > 0 {
		path = x.s.paths.find(seg[:n])
	}
	if path == nil {
		x.Op = request.OpOther
		return nil, 0, errs.Of(errs.NotFound)
	}
	x.Op, x.Pattern, x.Template = request.OpAdmin, path.pattern, path.segments
	m, ok := path.methods[x.R.Method]
	if !ok {
		x.Allow = path.allow
		return nil, 0, errs.New(errs.MethodNotAllowed, "the path allows only %s", path.allow)
	}
	for i, s := range path.segments {
		switch s {
		case "{topic}":
			x.Topic = seg[i]
			if len(x.Topic) == 0 || len(x.Topic) > limits.KeyBytesMax {
				return nil, 0, errs.New(errs.InvalidName, "a topic name must have 1 to %d bytes", limits.KeyBytesMax)
			}
			if kv.Qualified(x.Topic) {
				return nil, 0, errs.New(errs.InvalidName, "the topic name is reserved for Valkey databases other than 0")
			}
		case "{group}":
			x.Group = seg[i]
			if len(x.Group) == 0 || len(x.Group) > limits.KeyBytesMax {
				return nil, 0, errs.New(errs.InvalidName, "a consumer group name must have 1 to %d bytes", limits.KeyBytesMax)
			}
		}
	}
	if m.access == Receive && x.s.regions != nil && x.s.regions.HasNeighbours() && strings.HasPrefix(x.Topic, limits.OutboxPrefix) {
		m.access = Admin // another region's messages are not for this one's consumers
	}
	return m.handle, m.access, nil
}

// addAdminRoutes adds the routes under /v1: those of package admin, and those of the extensions.
func (s *Server) addAdminRoutes(o Options) (err error) {
	add := func(method, pattern string, access Access, h handler) {
		err = cmp.Or(err, s.paths.add(method, pattern, access, h))
	}
	add("GET", "/v1/openapi.yaml", 0, (*exchange).openAPIYAML)
	add("GET", "/v1/openapi.json", 0, (*exchange).openAPIJSON)
	options := admin.Options{Members: o.Backend, Version: o.Version, VirtualClock: o.VirtualClock, TokenWarning: o.TokenWarning}
	for _, extension := range o.Extensions {
		if extension.Busy != nil {
			options.Busy = append(options.Busy, extension.Busy)
		}
	}
	for _, r := range admin.Routes(options) {
		add(r.Method, r.Pattern, r.Access, func(x *exchange) { r.Serve(&x.Context) })
	}
	for _, extension := range o.Extensions {
		for _, r := range extension.Routes {
			if r.Scoped {
				r.Access |= request.SomeTopics
			}
			add(r.Method, r.Pattern, r.Access, r.serve)
		}
	}
	return err
}
