package request

import (
	"context"
	"net/http"
	"reflect"
	"strings"
	"time"

	"tercet.dev/tercet/internal/access"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire"
)

// reloader is an Authorizer whose tokens are replicated.
type reloader interface {
	Authorizer
	Ready() error
	Reload(ctx context.Context) error
}

var _ reloader = (*auth.Authenticator)(nil)

// storedTokens keeps requests from taking effect by tokens that are out of date; see package access.
// Its zero value is for an Authorizer without replicated tokens.
type storedTokens struct {
	source reloader
	lease  *access.Lease
	env    *Env
}

// current reports whether authenticating a request now is enough. No stored token is accepted before
// the first load.
func (t *storedTokens) current(arrived time.Time) bool {
	return t.lease.Use(arrived) || t.source.Ready() != nil
}

// deferCheck returns a request that is authenticated again before it takes effect.
func (t *storedTokens) deferCheck(r *http.Request, arrived time.Time, admitted *auth.Principal) *http.Request {
	saved := r.Clone(r.Context()) // the check may run after the connection has reused r
	return r.WithContext(access.Defer(r.Context(), admitted.Stored(), func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, t.env.RequestTimeout)
		defer cancel()
		if saved.Header[wire.HeaderWait] != nil { // a shutdown ends long polls
			defer context.AfterFunc(t.env.Drained, cancel)()
		}
		if err := t.lease.Await(ctx, arrived); err != nil && t.env.Draining() {
			return errs.Of(errs.Draining)
		} else if err != nil {
			e := errs.From(err)
			if status := t.env.Backend.Status(); e.Code == errs.NoLeader && status.Health == raft.NoQuorum {
				e.Message, e.Hint, _ = strings.Cut(status.Hint, "; ")
			}
			return e
		}
		p, err := t.source.Authenticate(saved)
		if err == nil && p != nil && !reflect.DeepEqual(p, admitted) {
			return errs.New(errs.Overloaded, "the token's scopes changed while the request was waiting")
		}
		return err
	}))
}

// confirmWithoutQuorum is how long ConfirmToken waits for a quorum that is known to be lost. It allows for
// an election, and ends before the console gives up.
const confirmWithoutQuorum = 3 * time.Second

// ConfirmToken returns an error if the request has a stored token that may have been revoked. A handler
// that proposes a command or reads through the leader need not call it.
func (x *Context) ConfirmToken() *errs.Error {
	ctx := x.R.Context()
	if x.Principal.Stored() && x.Backend.Status().Health == raft.NoQuorum {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, confirmWithoutQuorum)
		defer cancel()
	}
	err := access.CheckRevocable(ctx)
	if err == nil {
		return nil
	}
	e := errs.From(err)
	if e.Code == errs.NoLeader {
		e.Message = e.Text() + "; this node cannot check whether the token was revoked"
	}
	return e
}
