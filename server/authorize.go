package server

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/auth"
)

// Access is what a request wants to do.
type Access = auth.Access

// The kinds of access. Health probes and the OpenAPI document ask for none.
const (
	Publish = auth.Publish
	Receive = auth.Receive
	Admin   = auth.Admin
	Monitor = auth.Monitor
	Look    = auth.Look
	Observe = auth.Observe
)

// someTopics marks the access of a path that names no topic itself: the handler shows only what the client may see.
const someTopics Access = 0x80

// An Authorizer tells who makes a request. *auth.Authenticator is one.
type Authorizer interface {
	// Authenticate returns whose request it is, nil while nobody has to say who they are, or an *errs.Error of code
	// Unauthorized. What they may do is the server's to check.
	Authenticate(r *http.Request) (*auth.Principal, error)
	// Required reports whether requests without credentials are refused.
	Required() bool
	// Ready returns nil once it can tell: until then the node is not ready.
	Ready() error
}

// forbidden names the scope that is missing.
func forbidden(access Access, topic string) *errs.Error {
	scope := strings.ReplaceAll((access &^ someTopics).String(), ",", " or ")
	switch {
	case topic != "":
		scope += " for topic " + topic
	case access&someTopics == 0:
		scope += " without a topic restriction"
	}
	return errs.New(errs.Forbidden, "the token needs the scope %s", scope)
}

// authorize finds out who asks and whether they may.
func (x *exchange) authorize(access Access) *errs.Error {
	p, err := x.s.authorizer.Authenticate(x.r)
	if err != nil {
		return errs.From(err)
	}
	x.principal = p
	allowed := false
	if access&someTopics != 0 {
		allowed = p.AllowsSome(access)
	} else {
		allowed = p.Allows(access, x.topic)
	}
	if !allowed {
		return forbidden(access, x.topic)
	}
	return x.countRequest()
}

// countRequest counts the request against the token's bounds.
func (x *exchange) countRequest() *errs.Error {
	if use, limited := x.principal.Request(); limited {
		return x.count(use)
	}
	return nil
}

// meter counts n bytes about to be published against the token's bounds, and against the quota if they are deferred.
func (x *exchange) meter(n int) *errs.Error {
	if use, limited := x.principal.Publish(int64(n)); limited {
		if e := x.count(use); e != nil {
			return e
		}
		x.metered = use
	}
	if x.regional.deferring() {
		return x.regional.reserve(n)
	}
	return nil
}

// unmeter gives back what a publish was counted for that was refused.
func (x *exchange) unmeter() {
	if use := x.metered; use.Bytes > 0 && use.Limits.BytesPerDay > 0 {
		x.metered, use.Back, use.Publish = auth.Use{}, true, false // a leader of an older release sees a request, not another publish
		_ = x.count(use)
	}
}

const (
	// meterSubject is what nodes ask the leader about, which counts for the cluster.
	meterSubject = "token use"
	// meterTimeout is how long they wait for it before they count for themselves.
	meterTimeout = 500 * time.Millisecond
)

// count has a use of the cluster judged against its principal's limits.
func (x *exchange) count(use auth.Use) *errs.Error {
	verdict, ok := x.askMeter(&use)
	if !ok {
		verdict = x.s.meters.Count(time.Now(), &use)
	}
	if verdict.RetryAfter == 0 {
		return nil
	}
	e := errs.Of(errs.RateLimited)
	if verdict.Quota {
		e = errs.Of(errs.QuotaExceeded)
	}
	e.RetryAfter = verdict.RetryAfter
	return e
}

// askMeter asks the leader, if the backend has one that answers.
func (x *exchange) askMeter(use *auth.Use) (v auth.Verdict, ok bool) {
	b, ok := x.s.backend.(asker)
	if !ok {
		return v, false
	}
	question, err := json.Marshal(use)
	if err != nil {
		return v, false
	}
	ctx, cancel := context.WithTimeout(x.r.Context(), meterTimeout)
	defer cancel()
	answer, err := b.AskLeader(ctx, meterSubject, question)
	if err == nil {
		err = json.Unmarshal(answer, &v)
	}
	return v, err == nil
}
