package region

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/forward"
)

// Entries are the encoded policy of a region: who may publish, and what must not leave. A neighbour stores each entry as a
// document. The keys are clusterKey, tokenPrefix with a token's hash, and topicPrefix with the name of a strict topic.
type Entries map[string]json.RawMessage

const (
	clusterKey  = "cluster"
	tokenPrefix = "token/"
	topicPrefix = "topic/"
)

// clusterPolicy is the entry clusterKey.
type clusterPolicy struct {
	Strict        bool          `json:"strict"`
	Authenticated bool          `json:"authenticated"`
	Issuers       []auth.Issuer `json:"issuers,omitempty"`
	ClientCA      string        `json:"clientCA,omitempty"`
	// Version orders the copies that the home's cells have. Only the home interprets it.
	Version string `json:"version,omitempty"`
}

// cluster returns the entry clusterKey, or the zero value.
func (e Entries) cluster() (c clusterPolicy) {
	_ = json.Unmarshal(e[clusterKey], &c) // parsePolicy reports it
	return c
}

// Digest identifies the contents of a policy.
func (e Entries) Digest() string {
	h := sha256.New()
	for _, key := range slices.Sorted(maps.Keys(e)) {
		fmt.Fprintf(h, "%s\x00%s\x00", key, e[key])
	}
	return fmt.Sprintf("%x", h.Sum(nil)[:16])
}

// readPolicy returns the stored policy, and the revision of its entry clusterKey, which is read first.
func (n *Neighbour) readPolicy(query documents.Query) (_ Entries, revision uint64, _ error) {
	entries := Entries{}
	all, err := documents.Read(query, n.policyTable(), "")
	for _, d := range all {
		entries[d.Key] = d.Value
		if d.Key == clusterKey {
			revision = d.Revision
		}
	}
	return entries, revision, err
}

// policyTables are the sources of the local policy.
var policyTables = []string{auth.Table, ResidencyTable}

// localPolicy returns this cell's copy of the policy. Its version is read last, so that it covers the rest.
func (r *Router) localPolicy(ctx context.Context) (Entries, error) {
	if err := r.o.Tokens.Reload(ctx); err != nil { // this node may lag behind the one that was asked before
		return nil, err
	}
	if err := r.o.Tokens.Ready(); err != nil { // the policy would lack the stored tokens
		return nil, err
	}
	strict, err := documents.Read(documents.Linearizable(ctx, r.node), ResidencyTable, "")
	if err != nil {
		return nil, err
	}
	tokens, issuers := r.o.Tokens.Credentials()
	entries := Entries{clusterKey: encode(clusterPolicy{
		Strict: r.o.Strict, Authenticated: r.o.Tokens.Required(), Issuers: issuers, ClientCA: r.o.ClientCA, Version: r.o.Cells.Version(policyTables),
	})}
	for _, topic := range strict {
		entries[topicPrefix+topic.Key] = encode(true)
	}
	for _, t := range tokens {
		scopes, _ := auth.ParseScopes(t.Scopes)
		if slices.ContainsFunc(scopes, func(s auth.Scope) bool { return s.Access&auth.Publish != 0 }) {
			entries[tokenPrefix+t.SHA256] = encode(t)
		}
	}
	return entries, nil
}

// encode returns the JSON of plain data.
func encode(value any) []byte {
	data, _ := json.Marshal(value)
	return data
}

func (n *Neighbour) policyTable() string { return "region-" + n.Region }

// followPolicy loads the stored policy whenever it changes. It reads this node's own state, which needs no quorum.
func (n *Neighbour) followPolicy(ctx context.Context) {
	changed, cancel := n.router.node.Watch(raft.WatchDocuments, n.policyTable())
	defer cancel()
	for {
		entries, revision, err := n.readPolicy(n.router.node.StaleQuery)
		if err == nil && entries[clusterKey] != nil {
			var p *Policy
			p, err = parsePolicy(entries, revision, n.policy.Load(), n)
			n.policy.Store(p) // nil after an error: an older policy may allow too much
		}
		if err != nil && ctx.Err() == nil {
			n.log.Warn("cannot load the neighbour's policy", "error", err)
		}
		if !await(ctx, changed, 30*time.Second) {
			return
		}
	}
}

// Policy is a neighbour's policy as this node last loaded it.
type Policy struct {
	revision     uint64
	cluster      clusterPolicy
	strictTopics map[string]bool
	tokens       *auth.Authenticator
	clientCAs    *x509.CertPool
}

func parsePolicy(entries Entries, revision uint64, previous *Policy, n *Neighbour) (*Policy, error) {
	p := &Policy{revision: revision, strictTopics: map[string]bool{}}
	if err := json.Unmarshal(entries[clusterKey], &p.cluster); err != nil {
		return nil, err
	}
	var tokens []auth.Token
	for key, value := range entries {
		var t auth.Token
		if topic, ok := strings.CutPrefix(key, topicPrefix); ok {
			p.strictTopics[topic] = true
		} else if strings.HasPrefix(key, tokenPrefix) && json.Unmarshal(value, &t) == nil {
			tokens = append(tokens, t)
		}
	}
	if p.cluster.ClientCA != "" {
		p.clientCAs = x509.NewCertPool()
		p.clientCAs.AppendCertsFromPEM([]byte(p.cluster.ClientCA))
	}
	var err error
	if previous != nil && reflect.DeepEqual(previous.cluster.Issuers, p.cluster.Issuers) {
		p.tokens = previous.tokens // with the issuers' cached keys
	} else if p.tokens, err = auth.New(auth.Options{Issuers: p.cluster.Issuers, Logger: n.log}); err != nil {
		return nil, err
	}
	if err := p.tokens.SetStored(tokens); err != nil {
		n.log.Warn("some of the neighbour's tokens cannot be used here", "error", err)
	}
	return p, nil
}

// loadedPolicy returns the neighbour's policy. Without one, nothing may be published to the neighbour.
func (n *Neighbour) loadedPolicy() (*Policy, *errs.Error) {
	if p := n.policy.Load(); p != nil {
		return p, nil
	}
	return nil, errs.New(errs.RegionUnavailable, "this cluster has not yet fetched the tokens and residency rules of region %s", n.Region).
		WithHint("retry once the regions have reached each other; tercet region status shows why they have not")
}

// currentPolicy is loadedPolicy once this node has caught up with its cluster, which it has not just after a restart.
func (n *Neighbour) currentPolicy(ctx context.Context) (*Policy, *errs.Error) {
	stored, err := query.Read(ctx, n.router.node, query.Document{Table: n.policyTable(), Key: clusterKey})
	if err != nil {
		return nil, errs.From(err)
	}
	for {
		if p, e := n.loadedPolicy(); e != nil || stored == nil || p.revision >= stored.Revision {
			return p, e
		}
		if !syncutil.Sleep(ctx, healthEvery/5) {
			return nil, errs.New(errs.RegionUnavailable, "this node has not yet loaded the latest tokens and residency rules of region %s", n.Region)
		}
	}
}

// allows reports whether the publisher that a HeaderCaller names may publish to a topic. A nil policy allows nothing.
func (p *Policy) allows(caller, topic string) bool {
	if p == nil || !p.cluster.Authenticated {
		return p != nil
	}
	id, _ := url.QueryUnescape(caller)
	principal, _ := p.tokens.Resume(id)
	return principal != nil && principal.Allows(auth.Publish, topic)
}

// Authenticate applies a neighbour's rules to a request. The principal is nil if the neighbour requires no token.
func (r *Router) Authenticate(region string, req *http.Request, state *tls.ConnectionState) (*auth.Principal, error) {
	n, e := r.Neighbour(region)
	if e != nil {
		return nil, e
	}
	p, e := n.loadedPolicy()
	if e != nil {
		return nil, e
	}
	if p.clientCAs != nil && !p.certified(state) {
		return nil, errs.New(errs.Forbidden, "the home region requires a client certificate signed by its CA")
	}
	if !p.cluster.Authenticated {
		return nil, nil
	}
	principal, err := p.tokens.Authenticate(req)
	if principal == nil && err == nil { // none of its tokens may publish
		err = errs.Of(errs.Unauthorized)
	}
	return principal, err
}

func (p *Policy) certified(state *tls.ConnectionState) bool {
	if state == nil || len(state.PeerCertificates) == 0 {
		return false
	}
	o := x509.VerifyOptions{Roots: p.clientCAs, Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	for _, c := range state.PeerCertificates[1:] {
		o.Intermediates.AddCert(c)
	}
	_, err := state.PeerCertificates[0].Verify(o)
	return err == nil
}

// CheckDeferral returns an error if a publisher's messages to the neighbour's topic must not be stored here.
func (n *Neighbour) CheckDeferral(ctx context.Context, caller, topic string) *errs.Error {
	p, e := n.currentPolicy(ctx)
	switch state, cause := n.state(); {
	case e != nil:
		return e
	case !p.allows(caller, topic):
		return errs.Of(errs.Unauthorized)
	case p.cluster.Strict:
		return forward.StrictError(n.Region, "the cluster")
	case p.strictTopics[topic]:
		return forward.StrictError(n.Region, "the topic")
	case state == wire.NeighbourRejecting: // it is running, and its policy may have changed
		return errs.New(errs.RegionUnavailable, "region %s rejects the requests of region %s", n.Region, n.router.o.Region).With(cause).
			WithHint("correct --neighbour or --neighbour-token-file; tercet region status shows the error")
	}
	return nil
}

// anonymous is the caller of a request that needed no token.
const anonymous = "-"

// CallerOf returns the value of HeaderCaller for a principal of the home region.
func (*Router) CallerOf(p *auth.Principal) string {
	if p == nil {
		return anonymous
	}
	return url.QueryEscape(p.ID())
}

// Caller returns the local principal that a HeaderCaller names, provided that it may still publish to the topic.
func (r *Router) Caller(caller, topic string) (*auth.Principal, *errs.Error) {
	id, _ := url.QueryUnescape(caller)
	p, err := r.o.Tokens.Resume(id)
	switch {
	case errors.Is(err, errs.Of(errs.Unauthorized)):
		return nil, errs.New(errs.Forbidden, "the publisher's token is not valid in region %s", r.o.Region)
	case err != nil:
		return nil, errs.From(err)
	case !p.Allows(auth.Publish, topic):
		return nil, errs.New(errs.Forbidden, "the publisher's token needs the scope publish for topic %s in region %s", topic, r.o.Region)
	}
	return p, nil
}
