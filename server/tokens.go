package server

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire"
)

// storedTokens reads the cluster's tokens.
func (x *exchange) storedTokens(ctx context.Context) ([]auth.Token, *errs.Error) {
	tokens, _, err := auth.Stored(func(q engine.Query) (engine.Answer, error) { return x.s.backend.Query(ctx, q) })
	if err != nil {
		return nil, errs.From(err)
	}
	return tokens, nil
}

// configuredTokens are those of this node's file, and others says whether there are further ways to be let in.
func (x *exchange) configuredTokens() (tokens []auth.Token, others bool) {
	if a, ok := x.s.authorizer.(*auth.Authenticator); ok {
		return a.Configured(), a.Issuers()
	}
	return nil, false
}

func tokenOf(t *auth.Token, source string) wire.Token {
	return wire.Token{Name: t.Name, Scopes: t.Scopes, Limits: wire.TokenLimits(t.Limits), Source: source, CreatedAt: t.Created, ExpiresAt: t.Expires}
}

// The sources of tokens.
const (
	tokenOfCluster       = "cluster"
	tokenOfConfiguration = "configuration"
)

// listTokens answers GET /v1/tokens.
func (x *exchange) listTokens() {
	ctx, cancel := x.CommandContext()
	defer cancel()
	stored, e := x.storedTokens(ctx)
	if e != nil {
		x.fail(e)
		return
	}
	configured, _ := x.configuredTokens()
	out := wire.Tokens{Tokens: make([]wire.Token, 0, len(stored)+len(configured))}
	for i := range stored {
		out.Tokens = append(out.Tokens, tokenOf(&stored[i], tokenOfCluster))
	}
	for i := range configured {
		out.Tokens = append(out.Tokens, tokenOf(&configured[i], tokenOfConfiguration))
	}
	x.WriteOK(out)
}

// createToken answers POST /v1/tokens.
func (x *exchange) createToken() {
	var in wire.NewToken
	if e := x.ReadJSON(&in); e != nil {
		x.fail(e)
		return
	}
	if x.s.authorizer == nil {
		x.fail(errs.New(errs.Precondition, "this node runs without authentication, so it cannot create tokens"))
		return
	}
	out := wire.CreatedToken{}
	now := time.Now().UTC().Truncate(time.Millisecond)
	t := auth.Token{Name: in.Name, SHA256: strings.ToLower(in.SHA256), Scopes: in.Scopes, Limits: auth.Limits(in.Limits), Expires: in.ExpiresAt.UTC(), Created: now}
	if in.SHA256 == "" {
		out.Secret = auth.NewSecret()
		t.SHA256, _ = auth.HashSecret(out.Secret)
	}
	if err := t.Check(); err != nil {
		x.fail(errs.New(errs.InvalidBody, "%s", err.Error()))
		return
	}
	if !in.ExpiresAt.IsZero() && !in.ExpiresAt.After(now) {
		x.fail(errs.New(errs.InvalidBody, "expiresAt is in the past"))
		return
	}
	if e := x.checkScopeLevel(&t); e != nil {
		x.fail(e)
		return
	}
	ctx, cancel := x.CommandContext()
	defer cancel()
	if !x.s.authorizer.Required() && (!t.Everything(Admin) || !t.Expires.IsZero()) {
		e := errs.New(errs.Precondition, "the first token must be a non-expiring admin token for all topics, because it turns authentication on")
		e.Hint = "create a token with the scope admin first"
		x.fail(e)
		return
	}
	value, err := json.Marshal(&t)
	if err != nil {
		x.fail(errs.Of(errs.Internal).With(err))
		return
	}
	document := engine.Document{Table: auth.Table, Key: t.Name, Value: value, IfAbsent: true}
	if e := x.command(ctx, &document); e != nil {
		if e.Code == errs.Conflict {
			e = errs.New(errs.Conflict, "token %s already exists", t.Name)
			e.Hint = "to rotate a token, create one with another name, then revoke the old one"
		}
		x.fail(e)
		return
	}
	out.Token = tokenOf(&t, tokenOfCluster)
	if x.s.tokenWarning != nil {
		out.Warning = x.s.tokenWarning()
	}
	x.WriteJSON(http.StatusCreated, out)
}

// monitorLevel is the feature level from which every node knows the scopes monitor and region.
const monitorLevel = feature.Level3

// checkScopeLevel refuses to store a token that older nodes cannot parse: they would reject it whole, so that it works on
// some nodes only, or on none after a rollback.
func (x *exchange) checkScopeLevel(t *auth.Token) *errs.Error {
	scopes, _ := auth.ParseScopes(t.Scopes) // checked by the caller
	level := x.s.backend.Status().Level
	const newer = Monitor | auth.Region
	i := slices.IndexFunc(scopes, func(s auth.Scope) bool { return s.Access&newer != 0 })
	if level >= monitorLevel || i < 0 {
		return nil
	}
	e := errs.New(errs.Precondition, "the %s scope needs feature level %d, and the cluster is at level %d", scopes[i].Access&newer, monitorLevel, level)
	e.Hint = "upgrade every node, then run tercet cluster finalize"
	return e
}

// command has a command carried out and returns only whether it was.
func (x *exchange) command(ctx context.Context, c engine.Command) *errs.Error {
	_, e := x.commandReply(ctx, c)
	return e
}

// commandReply has a command carried out.
func (x *exchange) commandReply(ctx context.Context, c engine.Command) (raft.Reply, *errs.Error) {
	reply, err := x.s.backend.Propose(ctx, raft.Proposal{Command: c.AppendTo(nil)})
	if err != nil {
		return reply, errs.From(err)
	}
	if reply.Code != errs.OK {
		return reply, x.ResultError(&reply.Result)
	}
	return reply, nil
}

// revokeToken answers DELETE /v1/tokens/{name}.
func (x *exchange) revokeToken() {
	name := x.Param("name")
	ctx, cancel := x.CommandContext()
	defer cancel()
	stored, e := x.storedTokens(ctx)
	if e != nil {
		x.fail(e)
		return
	}
	configured, others := x.configuredTokens()
	left := slices.DeleteFunc(slices.Clone(stored), func(t auth.Token) bool { return t.Name == name })
	found := len(left) < len(stored)
	// One that expires leaves nobody when it has.
	administers := func(t auth.Token) bool { return t.Everything(Admin) && t.Expires.IsZero() }
	administered := others || slices.ContainsFunc(left, administers) || slices.ContainsFunc(configured, administers)
	open := x.R.URL.Query().Get("open")
	switch {
	case !found:
		e = errs.New(errs.NotFound, "the cluster has no token of that name")
		e.Hint = "to revoke a token from the configuration file, remove it there and send SIGHUP"
	case len(left) > 0 && !administered && slices.ContainsFunc(stored, func(t auth.Token) bool { return t.Name == name && t.Everything(Admin) }):
		e = errs.New(errs.Precondition, "cannot revoke the last non-expiring admin token while other tokens exist")
		e.Hint = "create another non-expiring admin token, or revoke the other tokens first"
	case len(left) == 0 && open != "true":
		// What this node's configuration has says nothing of the others'.
		e = errs.New(errs.Precondition, "revoking the cluster's last token turns authentication off on every node that has no configured token")
		e.Hint = "confirm with ?open=true (--open)"
	}
	if e != nil {
		x.fail(e)
		return
	}
	if e := x.command(ctx, &engine.Document{Table: auth.Table, Key: name, Delete: true}); e != nil {
		x.fail(e)
		return
	}
	x.WriteNoContent()
}
