package request

import (
	"context"
	"encoding/json"
	"strings"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/server/auth"
)

// SomeTopics is a flag in the access of a route without {topic}. It admits a token that has the access for any topic; the handler must
// then filter by topic.
const SomeTopics auth.Access = 0x80

// Forbidden returns the error for a token that lacks a scope.
func Forbidden(access auth.Access, topic string) *errs.Error {
	scope := strings.ReplaceAll((access &^ SomeTopics).String(), ",", " or ")
	switch {
	case topic != "":
		scope += " for topic " + topic
	case access&SomeTopics == 0:
		scope += " without a topic restriction"
	}
	return errs.New(errs.Forbidden, "the token needs the scope %s", scope)
}

// Authorize authenticates the client, checks its access to x.Topic, and counts the request. Without an Authorizer it allows
// everything.
func (x *Context) Authorize(scope auth.Access) *errs.Error {
	if x.Cells != nil {
		var err error
		x.R, err = x.Cells.Admit(x.W.Header(), x.R, x.Topic, x.Needs)
		if err == nil && x.Needs == need.Stale { // a stale query has no context for a deferred check
			err = x.tokens.awaitWhile(x.R.Context(), x.Start, x.Cells.Forwards)
		}
		if err != nil {
			return errs.From(err)
		}
	}
	if x.Authorizer == nil {
		return nil
	}
	leased, notLoaded := x.tokens.lease.Use(x.Start), x.tokens.notLoaded()
	x.outdated = !leased && !x.tokens.lease.CoversPayloads(x.Start)
	p, err := x.Authorizer.Authenticate(x.R)
	if err != nil && notLoaded != nil && x.Needs.Alone() {
		x.R = x.R.WithContext(access.WithAlone(x.R.Context(), notLoaded))
		p, err = x.Authorizer.Authenticate(x.R)
	} else if err != nil && notLoaded != nil && x.tokens.awaitLoad(x.R.Context(), x.Start) {
		p, err = x.Authorizer.Authenticate(x.R)
	}
	if err != nil {
		return errs.From(err)
	}
	x.Principal = p
	if allowed := p.Allows(scope, x.Topic) || scope&SomeTopics != 0 && p.AllowsSome(scope); !allowed {
		return Forbidden(scope, x.Topic)
	}
	if !leased && notLoaded == nil {
		x.R = x.tokens.deferCheck(x.R, x.Start, p)
	}
	if scope&^SomeTopics == auth.Receive && x.Needs.Alone() {
		if e := x.AdmitPayloads(); e != nil {
			return e
		}
	}
	return x.CountRequest()
}

// AdmitPayloads must precede a read of payloads from this node's replica. It refuses a stored token that may have been
// revoked without the node's knowledge. Authorize calls it for routes that need the scope receive.
func (x *Context) AdmitPayloads() *errs.Error {
	if !x.outdated || !x.Principal.Stored() {
		return nil
	}
	if !x.tokens.lease.Covers(x.Start) && x.Backend.Status().Health == raft.NoQuorum {
		return errs.New(errs.NoLeader, "this node has no quorum, so it cannot tell whether the token has been revoked, and shows no payloads").
			WithHint("ask another node, or use a token from this node's configuration")
	}
	if err := x.tokens.confirm(x.R.Context(), x.R, x.Start, x.Principal); err != nil {
		return errs.From(err)
	}
	return nil
}

// CountRequest counts the request against the token's rate limit.
func (x *Context) CountRequest() *errs.Error {
	if use, limited := x.Principal.Request(); limited {
		return x.count(use)
	}
	return nil
}

// CountPublish counts n bytes that are about to be published against the token's limits. Fail refunds them if nothing was stored.
func (x *Context) CountPublish(n int) *errs.Error {
	if use, limited := x.Principal.Publish(int64(n)); limited {
		if e := x.count(use); e != nil {
			return e
		}
		x.metered = use
	}
	return nil
}

// refund returns the bytes of a rejected publish to the token's daily quota.
func (x *Context) refund() {
	if use := x.metered; use.Bytes > 0 && use.Limits.BytesPerDay > 0 {
		x.metered, use.Back, use.Publish = auth.Use{}, true, false
		_ = x.count(use)
	}
}

const (
	// MeterTimeout is how long a node waits for the leader to count a token's usage before it counts locally.
	MeterTimeout = 500 * time.Millisecond
)

// count records usage, and returns an error if it exceeds the token's limits.
func (x *Context) count(use auth.Use) *errs.Error {
	verdict, ok := x.askMeter(&use)
	if !ok {
		verdict = x.meters.Count(time.Now(), &use)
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

// askMeter asks the leader to count a token's usage against its limits. ok is false if there is no leader or it did not respond.
func (x *Context) askMeter(use *auth.Use) (v auth.Verdict, ok bool) {
	if x.Cluster == nil {
		return v, false
	}
	question, err := json.Marshal(use)
	if err != nil {
		return v, false
	}
	ctx, cancel := context.WithTimeout(x.R.Context(), MeterTimeout)
	defer cancel()
	answer, err := x.Cluster.AskLeader(ctx, limits.MeterSubject, question)
	if err == nil {
		err = json.Unmarshal(answer, &v)
	}
	return v, err == nil
}
