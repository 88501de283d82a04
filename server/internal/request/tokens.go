package request

import (
	"context"
	"net/http"
	"reflect"
	"strings"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access"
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

// notLoaded returns an error until the tokens have been read through a leader.
func (t *storedTokens) notLoaded() error {
	if t.source == nil {
		return nil
	}
	return t.source.Ready()
}

// awaitLoad waits briefly for the first load if the node has a leader, and reports whether the lease
// now covers the request.
func (t *storedTokens) awaitLoad(ctx context.Context, arrived time.Time) bool {
	ctx, cancel := context.WithTimeout(ctx, access.MaxAge)
	defer cancel()
	return t.env.Backend.Status().Leader != "" && t.lease.Await(ctx, arrived) == nil
}

// deferCheck returns a request that is authenticated again before it takes effect.
func (t *storedTokens) deferCheck(r *http.Request, arrived time.Time, admitted *auth.Principal) *http.Request {
	saved := r.Clone(r.Context()) // the check may run after the connection has reused r
	return r.WithContext(access.Defer(r.Context(), func(ctx context.Context) error { return t.confirm(ctx, saved, arrived, admitted) }))
}

// confirm waits for the lease, and authenticates a request again.
func (t *storedTokens) confirm(ctx context.Context, r *http.Request, arrived time.Time, admitted *auth.Principal) error {
	ctx, cancel := context.WithTimeout(ctx, t.env.RequestTimeout)
	defer cancel()
	if r.Header[wire.HeaderWait] != nil { // a shutdown ends long polls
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
	p, err := t.source.Authenticate(r)
	if err == nil && p != nil && !reflect.DeepEqual(p, admitted) {
		return errs.New(errs.Overloaded, "the token's scopes changed while the request was waiting")
	}
	return err
}

// quorumPoll is how often awaitWhile checks its condition.
const quorumPoll = 50 * time.Millisecond

// awaitWhile waits for the lease as long as needed returns true.
func (t *storedTokens) awaitWhile(ctx context.Context, arrived time.Time, needed func() bool) error {
	for !t.lease.Covers(arrived) && needed() {
		poll, cancel := context.WithTimeout(ctx, quorumPoll)
		err := t.lease.Await(poll, arrived)
		failed := poll.Err() == nil || ctx.Err() != nil || time.Since(arrived) > t.env.RequestTimeout
		cancel()
		if err != nil && failed {
			return err
		}
	}
	return nil
}
