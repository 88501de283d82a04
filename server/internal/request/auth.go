package request

import (
	"context"
	"encoding/json"
	"strings"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/auth"
)

// SomeTopics marks the access of a path that names no topic itself: the handler shows only what the client may see.
const SomeTopics auth.Access = 0x80

// Forbidden names the scope that is missing.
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

// Authorize finds out who asks and whether they may.
func (x *Context) Authorize(access auth.Access) *errs.Error {
	if x.Authorizer == nil {
		return nil
	}
	p, err := x.Authorizer.Authenticate(x.R)
	if err != nil {
		return errs.From(err)
	}
	x.Principal = p
	allowed := false
	if access&SomeTopics != 0 {
		allowed = p.AllowsSome(access)
	} else {
		allowed = p.Allows(access, x.Topic)
	}
	if !allowed {
		return Forbidden(access, x.Topic)
	}
	return x.CountRequest()
}

// CountRequest counts the request against the token's bounds.
func (x *Context) CountRequest() *errs.Error {
	if use, limited := x.Principal.Request(); limited {
		return x.count(use)
	}
	return nil
}

// CountPublish counts n bytes about to be published against the token's bounds.
func (x *Context) CountPublish(n int) *errs.Error {
	if use, limited := x.Principal.Publish(int64(n)); limited {
		if e := x.count(use); e != nil {
			return e
		}
		x.metered = use
	}
	return nil
}

// refund gives back what a publish was counted for that was refused.
func (x *Context) refund() {
	if use := x.metered; use.Bytes > 0 && use.Limits.BytesPerDay > 0 {
		x.metered, use.Back, use.Publish = auth.Use{}, true, false // a leader of an older release sees a request, not another publish
		_ = x.count(use)
	}
}

const (
	// meterSubject is what nodes ask the leader about, which counts for the cluster.
	meterSubject = "token use"
	// MeterTimeout is how long they wait for it before they count for themselves.
	MeterTimeout = 500 * time.Millisecond
)

// count has a use of the cluster judged against its principal's limits.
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

// askMeter asks the leader, if the backend has one that answers.
func (x *Context) askMeter(use *auth.Use) (v auth.Verdict, ok bool) {
	b, ok := x.Backend.(leaderAsker)
	if !ok {
		return v, false
	}
	question, err := json.Marshal(use)
	if err != nil {
		return v, false
	}
	ctx, cancel := context.WithTimeout(x.R.Context(), MeterTimeout)
	defer cancel()
	answer, err := b.AskLeader(ctx, meterSubject, question)
	if err == nil {
		err = json.Unmarshal(answer, &v)
	}
	return v, err == nil
}
