package admin

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

func storedTokens(ctx context.Context, x *request.Context) ([]auth.Token, *errs.Error) {
	tokens, _, err := auth.Stored(func(q proto.Query) (proto.Answer, error) { return x.Backend.Query(ctx, q) })
	if err != nil {
		return nil, errs.From(err)
	}
	return tokens, nil
}

// configuredTokens returns the tokens in this node's configuration. others reports whether OIDC issuers are configured too.
func configuredTokens(x *request.Context) (tokens []auth.Token, others bool) {
	if a, ok := x.Authorizer.(*auth.Authenticator); ok {
		return a.Configured(), a.Issuers()
	}
	return nil, false
}

func tokenOf(t *auth.Token, source string) wire.Token {
	return wire.Token{Name: t.Name, Scopes: t.Scopes, Limits: wire.TokenLimits(t.Limits), Source: source, CreatedAt: t.Created, ExpiresAt: t.Expires}
}

// Where a token is defined: in the replicated state or in the configuration file.
const (
	tokenOfCluster       = "cluster"
	tokenOfConfiguration = "configuration"
)

// listTokens handles GET /v1/tokens.
func listTokens(x *request.Context) (any, *errs.Error) {
	ctx, cancel := x.CommandContext()
	defer cancel()
	stored, e := storedTokens(ctx, x)
	if e != nil {
		return nil, e
	}
	configured, _ := configuredTokens(x)
	out := wire.Tokens{Tokens: make([]wire.Token, 0, len(stored)+len(configured))}
	for i := range stored {
		out.Tokens = append(out.Tokens, tokenOf(&stored[i], tokenOfCluster))
	}
	for i := range configured {
		out.Tokens = append(out.Tokens, tokenOf(&configured[i], tokenOfConfiguration))
	}
	return out, nil
}

type tokenIssuer struct {
	openValkeyPorts func(context.Context) ([]string, error)
}

// refuseOpenPorts keeps the first token from seeming to protect topics that a Valkey port serves to anyone.
func (api tokenIssuer) refuseOpenPorts(ctx context.Context, x *request.Context) *errs.Error {
	if api.openValkeyPorts == nil || x.R.URL.Query().Get("allowOpenValkey") == "true" {
		return nil
	}
	switch open, err := api.openValkeyPorts(ctx); {
	case err != nil:
		return errs.From(err)
	case len(open) > 0:
		return errs.New(errs.Precondition, "tokens protect only HTTP, and the Valkey port serves every topic without a login at %s", strings.Join(open, ", ")).
			WithHint("close it first with `tercet user set default off`, or in the file of --valkey-acl; to leave it open, add --allow-open-valkey (?allowOpenValkey=true)")
	}
	return nil
}

// createToken handles POST /v1/tokens.
func (api tokenIssuer) createToken(x *request.Context) (any, *errs.Error) {
	var in wire.NewToken
	if e := x.ReadJSON(&in); e != nil {
		return nil, e
	}
	if x.Authorizer == nil {
		return nil, errs.New(errs.Precondition, "this node runs without authentication, so it cannot create tokens")
	}
	out := wire.CreatedToken{}
	now := time.Now().UTC().Truncate(time.Millisecond)
	t := auth.Token{Name: in.Name, SHA256: strings.ToLower(in.SHA256), Scopes: in.Scopes, Limits: auth.Limits(in.Limits), Expires: in.ExpiresAt.UTC(), Created: now}
	if in.SHA256 == "" {
		out.Secret = auth.NewSecret()
		t.SHA256, _ = auth.HashSecret(out.Secret)
	}
	if err := t.Check(); err != nil {
		return nil, errs.New(errs.InvalidBody, "%s", err.Error())
	}
	if !in.ExpiresAt.IsZero() && !in.ExpiresAt.After(now) {
		return nil, errs.New(errs.InvalidBody, "expiresAt is in the past")
	}
	ctx, cancel := x.CommandContext()
	defer cancel()
	first := !x.Authorizer.Required()
	if first && (!t.Everything(auth.Admin) || !t.Expires.IsZero()) {
		return nil, errs.New(errs.Precondition, "the first token must be a non-expiring admin token for all topics, because it turns authentication on").
			WithHint("create a token with the scope admin first")
	}
	if first {
		if e := api.refuseOpenPorts(ctx, x); e != nil {
			return nil, e
		}
	}
	value, err := json.Marshal(&t)
	if err != nil {
		return nil, errs.Of(errs.Internal).With(err)
	}
	document := proto.Document{Table: auth.Table, Key: t.Name, Value: value, IfAbsent: true}
	if e := apply(ctx, x, &document); e != nil {
		if e.Code == errs.Conflict {
			e = errs.New(errs.Conflict, "token %s already exists", t.Name)
			e.Hint = "to rotate a token, create one with another name, then revoke the old one"
		}
		return nil, e
	}
	enforceTokens(ctx, x, first) // the first token revokes access without one
	out.Token = tokenOf(&t, tokenOfCluster)
	return created{out}, nil
}

// revokeToken handles DELETE /v1/tokens/{name}.
func revokeToken(x *request.Context) (any, *errs.Error) {
	name := x.Param("name")
	ctx, cancel := x.CommandContext()
	defer cancel()
	stored, e := storedTokens(ctx, x)
	if e != nil {
		return nil, e
	}
	configured, others := configuredTokens(x)
	left := slices.DeleteFunc(slices.Clone(stored), func(t auth.Token) bool { return t.Name == name })
	found := len(left) < len(stored)
	// Count only admin tokens that never expire. Otherwise the cluster would lose its last administrator when the token expires.
	administers := func(t auth.Token) bool { return t.Everything(auth.Admin) && t.Expires.IsZero() }
	administered := others || slices.ContainsFunc(left, administers) || slices.ContainsFunc(configured, administers)
	open := x.R.URL.Query().Get("open")
	switch {
	case !found:
		e = errs.New(errs.NotFound, "the cluster has no token of that name")
		e.Hint = "to revoke a token from the configuration file, remove it there and send SIGHUP"
	case len(left) > 0 && !administered && slices.ContainsFunc(stored, func(t auth.Token) bool { return t.Name == name && t.Everything(auth.Admin) }):
		e = errs.New(errs.Precondition, "cannot revoke the last non-expiring admin token while other tokens exist")
		e.Hint = "create another non-expiring admin token, or revoke the other tokens first"
	case len(left) == 0 && open != "true":
		// Revoking the last replicated token always needs confirmation: it turns authentication off on nodes whose configuration has no
		// tokens.
		e = errs.New(errs.Precondition, "revoking the cluster's last token turns authentication off on every node that has no configured token")
		e.Hint = "confirm with ?open=true (--open)"
	}
	if e != nil {
		return nil, e
	}
	e = apply(ctx, x, &proto.Document{Table: auth.Table, Key: name, Delete: true})
	if e == nil {
		enforceTokens(ctx, x, true)
	}
	return nil, e
}

// reloadWaitMax bounds this node's own reload, since it may have no leader.
const reloadWaitMax = time.Second

// enforceTokens puts a change in force, so that the client's next request sees it. The response names
// the nodes that lack a revocation.
func enforceTokens(ctx context.Context, x *request.Context, revokes bool) {
	access.Distribute(ctx, x.Credentials, auth.Table, revokes)
	if a, ok := x.Authorizer.(*auth.Authenticator); ok {
		ctx, cancel := context.WithTimeout(ctx, reloadWaitMax)
		defer cancel()
		_ = a.Reload(ctx) // the change is stored, and Follow tries again
	}
}
