package region

import (
	"bytes"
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

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/forward"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire"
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
}

// Digest identifies the contents of a policy.
func (e Entries) Digest() string {
	h := sha256.New()
	for _, key := range slices.Sorted(maps.Keys(e)) {
		fmt.Fprintf(h, "%s\x00%s\x00", key, e[key])
	}
	return fmt.Sprintf("%x", h.Sum(nil)[:16])
}

func readTable(table string, query func(engine.Query) (engine.Answer, error)) (Entries, error) {
	entries := Entries{}
	for q := (engine.Query{Kind: engine.QueryDocuments, Table: table, Max: 1000}); ; {
		answer, err := query(q)
		if err != nil {
			return nil, err
		}
		for _, d := range answer.Documents {
			entries[d.Key], q.After = d.Value, d.Key
		}
		if !answer.More {
			return entries, nil
		}
	}
}

// linearizable returns a query function for readTable.
func (r *Router) linearizable(ctx context.Context) func(engine.Query) (engine.Answer, error) {
	return func(q engine.Query) (engine.Answer, error) { return r.node.Query(ctx, q) }
}

// Probe responds to a neighbour's probe. It fails unless this node can serve publishes.
func (r *Router) Probe(ctx context.Context) (Probe, error) {
	if r.Isolated() {
		return Probe{}, errs.New(errs.NoLeader, "this node has no quorum")
	}
	if _, err := r.node.Query(ctx, engine.Query{Kind: engine.QueryDocuments, Table: ResidencyTable, Max: 1}); err != nil {
		return Probe{}, err
	}
	if err := r.node.Ready(); err != nil {
		return Probe{}, errs.New(errs.NoLeader, "%s", errs.From(err).Text())
	}
	_, leader := r.node.Leading()
	return Probe{Leader: leader}, nil
}

// Policy returns the policy of the local region.
func (r *Router) Policy(ctx context.Context) (Entries, error) {
	if err := r.o.Tokens.Ready(); err != nil { // the policy would lack the stored tokens
		return nil, err
	}
	strict, err := readTable(ResidencyTable, r.linearizable(ctx))
	if err != nil {
		return nil, err
	}
	tokens, issuers := r.o.Tokens.Credentials()
	values := map[string]any{
		clusterKey: clusterPolicy{Strict: r.o.Strict, Authenticated: r.o.Tokens.Required(), Issuers: issuers, ClientCA: r.o.ClientCA},
	}
	for topic := range strict {
		values[topicPrefix+topic] = true
	}
	for _, t := range tokens {
		scopes, _ := auth.ParseScopes(t.Scopes)
		if slices.ContainsFunc(scopes, func(s auth.Scope) bool { return s.Access&auth.Publish != 0 }) {
			values[tokenPrefix+t.SHA256] = t
		}
	}
	entries := make(Entries, len(values))
	for key, value := range values {
		if entries[key], err = json.Marshal(value); err != nil {
			return nil, err
		}
	}
	return entries, nil
}

func (n *Neighbour) policyTable() string { return "region-" + n.Region }

// keepPolicy keeps the stored copy of the neighbour's policy current.
func (n *Neighbour) keepPolicy(ctx context.Context) {
	var reported string
	for {
		err := n.Refresh(ctx)
		if err != nil && n.Up() && ctx.Err() == nil && err.Error() != reported {
			reported = err.Error()
			n.log.Warn("cannot update the neighbour's policy", "error", err)
		}
		if !sleep(ctx, pollEvery) {
			return
		}
	}
}

// Refresh fetches the neighbour's policy and stores what has changed.
func (n *Neighbour) Refresh(ctx context.Context) error {
	if !n.Up() {
		return errDown
	}
	// Read before fetching, so that a concurrent refresh with a newer policy is not undone.
	stored, err := readTable(n.policyTable(), n.router.linearizable(ctx))
	if err != nil {
		return err
	}
	var fetched Entries
	if err := n.callAny(ctx, http.MethodGet, "/v1/regions/"+n.Region+"/policy?known="+stored.Digest(), &fetched); err != nil || fetched == nil {
		return err
	}
	var changes []*engine.Document
	for key := range stored {
		if fetched[key] == nil {
			changes = append(changes, &engine.Document{Table: n.policyTable(), Key: key, Delete: true})
		}
	}
	// A policy counts from its cluster entry on, which sorts first and is therefore stored last.
	for _, key := range slices.Backward(slices.Sorted(maps.Keys(fetched))) {
		if !bytes.Equal(stored[key], fetched[key]) {
			changes = append(changes, &engine.Document{Table: n.policyTable(), Key: key, Value: fetched[key]})
		}
	}
	for _, change := range changes {
		if _, err := n.router.propose(ctx, change); err != nil && errs.CodeOf(err) != errs.NotFound {
			return fmt.Errorf("store %s: %w", change.Key, err)
		}
	}
	return nil
}

// followPolicy loads the stored policy whenever it changes. It reads this node's own state, which needs no quorum.
func (n *Neighbour) followPolicy(ctx context.Context) {
	changed, cancel := n.router.node.Watch(raft.WatchDocuments, n.policyTable())
	defer cancel()
	for {
		entries, err := readTable(n.policyTable(), n.router.node.StaleQuery)
		if err == nil && entries[clusterKey] != nil {
			var p *Policy
			p, err = parsePolicy(entries, n.policy.Load(), n)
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
	cluster      clusterPolicy
	strictTopics map[string]bool
	tokens       *auth.Authenticator
	clientCAs    *x509.CertPool
}

func parsePolicy(entries Entries, previous *Policy, n *Neighbour) (*Policy, error) {
	p := &Policy{strictTopics: map[string]bool{}}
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
	e := errs.New(errs.RegionUnavailable, "this cluster has not yet fetched the tokens and residency rules of region %s", n.Region)
	e.Hint = "retry once the regions have reached each other; tercet region status shows why they have not"
	return nil, e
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

// deferralLevel is the feature level from which every node counts the quota, relocates, and hides the outbox from consumers.
const deferralLevel = feature.Level3

// CheckDeferral returns an error if messages of the neighbour's topic must not be stored here.
func (n *Neighbour) CheckDeferral(topic string) *errs.Error {
	p, e := n.loadedPolicy()
	switch state, cause := n.state(); {
	case e != nil:
		return e
	case p.cluster.Strict:
		return forward.StrictError(n.Region, "the cluster")
	case p.strictTopics[topic]:
		return forward.StrictError(n.Region, "the topic")
	case n.router.node.FeatureLevel() < deferralLevel:
		e := errs.New(errs.RegionUnavailable, "region %s is unavailable, and deferring its messages needs feature level %d in region %s", n.Region, deferralLevel, n.router.o.Region)
		e.Hint = "upgrade every node of the neighbouring region, then run tercet cluster finalize there"
		return e
	case state == wire.NeighbourRejecting: // it is running, and its policy may have changed
		e := errs.New(errs.RegionUnavailable, "region %s rejects the requests of region %s", n.Region, n.router.o.Region).With(cause)
		e.Hint = "correct --neighbour or --neighbour-token-file; tercet region status shows the error"
		return e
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
