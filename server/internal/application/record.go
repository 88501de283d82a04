// Package application holds the record of an application: its deployments, the routes of each, and its
// signing secrets. It does no I/O; package push stores the records and acts on them.
package application

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"strings"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// A Route is a topic pattern and a consumer group, as "pattern/group".
type Route string

// RouteOf returns the route of a subscription.
func RouteOf(pattern, group string) Route { return Route(pattern + "/" + group) }

// Pattern returns the route's topic name, or prefix and *.
func (r Route) Pattern() string {
	pattern, _, _ := strings.Cut(string(r), "/")
	return pattern
}

// Group returns the route's consumer group.
func (r Route) Group() string {
	_, group, _ := strings.Cut(string(r), "/")
	return group
}

// Narrower reports whether pattern a is more specific than b. Both must match the same topic.
func Narrower(a, b string) bool {
	wildA, wildB := strings.HasSuffix(a, "*"), strings.HasSuffix(b, "*")
	if wildA != wildB {
		return wildB
	}
	return len(a) > len(b)
}

// Takes reports whether the route matches a topic and, unless that is empty, a group.
func (r Route) Takes(topic, group string) bool {
	pattern, own, _ := strings.Cut(string(r), "/")
	prefix, wild := strings.CutSuffix(pattern, "*")
	return (group == "" || group == own) && (topic == pattern || wild && strings.HasPrefix(topic, prefix))
}

// A Record describes one application.
type Record struct {
	// Name is the source of its manifest, and Revision that of its document, or 0 before it is stored.
	Name     string `json:"-"`
	Revision uint64 `json:"-"`
	// Secret signs the pushes of new routes from a vercel.json.
	Secret string `json:"secret"`
	// Routes has the present and former routes, oldest first. A former route's group still needs a roster.
	Routes []*KnownRoute `json:"routes"`
	// Deployments are in the order in which they were last applied. The one without an ID has the routes
	// that are not pinned.
	Deployments []*Deployment `json:"deployments"`
	// HandOver sends the messages of every pruned deployment to the current one.
	HandOver bool `json:"handOver,omitempty"`
	// PartialUntil is the cluster time until which topics may have messages of deployments that were
	// pruned before the record began. It is reset to 0 afterwards.
	PartialUntil int64 `json:"partialUntil,omitempty"`
}

// A KnownRoute is a route that the application has or had.
type KnownRoute struct {
	Route  Route `json:"route"`
	Vercel bool  `json:"vercel,omitempty"`
	// Unpinned is set if the route was last applied without a deployment. It is then owed every message.
	Unpinned bool `json:"unpinned,omitempty"`
	// Secret is that of the last subscription that left the route without any.
	Secret string `json:"secret,omitempty"`
}

// A Deployment is one version of an application.
type Deployment struct {
	ID string `json:"id"`
	// Routes maps each route to its endpoint: the app of a vercel entry, or else the URL.
	Routes map[Route]string `json:"routes"`
	// Omitted lists the routes that its last manifest lacked, and did not prune.
	Omitted []Route `json:"omitted,omitempty"`
	// PrunedAt and RetiredAt are cluster times, or 0.
	PrunedAt  int64 `json:"prunedAt,omitempty"`
	RetiredAt int64 `json:"retiredAt,omitempty"`
	// HandOver is Record.HandOver for this deployment alone.
	HandOver bool `json:"handOver,omitempty"`
}

// Takes reports whether one of the deployment's routes does.
func (d *Deployment) Takes(topic, group string) bool {
	for route := range d.Routes {
		if route.Takes(topic, group) {
			return true
		}
	}
	return false
}

// Deployment returns a deployment, or nil.
func (r *Record) Deployment(id string) *Deployment {
	if i := slices.IndexFunc(r.Deployments, func(d *Deployment) bool { return d.ID == id }); i >= 0 {
		return r.Deployments[i]
	}
	return nil
}

// Known returns a present or former route, or nil.
func (r *Record) Known(route Route) *KnownRoute {
	if i := slices.IndexFunc(r.Routes, func(k *KnownRoute) bool { return k.Route == route }); i >= 0 {
		return r.Routes[i]
	}
	return nil
}

// Clone returns a copy that Apply may change.
func (r *Record) Clone() *Record {
	c := *r
	c.Routes, c.Deployments = nil, nil
	for _, known := range r.Routes {
		c.Routes = append(c.Routes, new(*known))
	}
	for _, d := range r.Deployments {
		c.Deployments = append(c.Deployments, new(*d))
	}
	return &c
}

// Forget removes a deployment.
func (r *Record) Forget(id string) {
	r.Deployments = slices.DeleteFunc(r.Deployments, func(d *Deployment) bool { return d.ID == id })
}

// Encode returns the record as gzipped JSON, since deployments repeat most of their routes. If it does not
// fit in a document, it forgets its oldest history first.
func (r *Record) Encode() ([]byte, error) {
	for {
		var b bytes.Buffer
		w := gzip.NewWriter(&b)
		if err := errors.Join(json.NewEncoder(w).Encode(r), w.Close()); err != nil {
			return nil, errs.Of(errs.Internal).With(err)
		}
		if b.Len() <= limits.DocumentBytesMax && len(r.Deployments) <= limits.DeploymentsPerGroupMax/2 {
			return b.Bytes(), nil
		}
		if !r.forgetOldest() {
			return nil, errs.New(errs.MessageTooLarge, "the record of application %q exceeds %d compressed bytes or %d deployments; prune it, or split its manifest",
				r.Name, limits.DocumentBytesMax, limits.DeploymentsPerGroupMax/2)
		}
		for range (len(r.Deployments) + len(r.Routes)) / 32 { // a few at a time, to encode less often
			r.forgetOldest()
		}
	}
}

// forgetOldest removes a former route if those are the majority, or else a retired deployment.
func (r *Record) forgetOldest() bool {
	used := map[Route]bool{}
	for _, d := range r.Deployments {
		for route := range d.Routes {
			used[route] = true
		}
	}
	former := slices.IndexFunc(r.Routes, func(k *KnownRoute) bool { return !used[k.Route] })
	retired := slices.IndexFunc(r.Deployments, func(d *Deployment) bool { return d.RetiredAt > 0 })
	switch {
	case former >= 0 && (retired < 0 || len(r.Routes) > 2*len(used)):
		r.Routes = slices.Delete(r.Routes, former, former+1)
	case retired >= 0:
		r.Deployments = slices.Delete(r.Deployments, retired, retired+1)
	}
	return former >= 0 || retired >= 0
}

// Decode is the inverse of Encode.
func Decode(name string, revision uint64, value []byte) (*Record, error) {
	in, err := gzip.NewReader(bytes.NewReader(value))
	if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(in)
	r := &Record{Name: name, Revision: revision}
	return r, errors.Join(err, json.Unmarshal(text, r))
}
