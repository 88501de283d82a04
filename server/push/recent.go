package push

import (
	"slices"
	"time"

	"tercet.dev/tercet/server/wire"
)

// recentErrorsMax bounds the distinct errors that an endpoint remembers.
const recentErrorsMax = 5

// recentErrors are an endpoint's latest distinct errors, newest first.
type recentErrors []recentError

type recentError struct {
	reason string
	at     time.Time
	count  uint64
}

func (r *recentErrors) note(reason string, at time.Time) {
	latest := recentError{reason, at, 1}
	if i := slices.IndexFunc(*r, func(e recentError) bool { return e.reason == reason }); i >= 0 {
		latest.count += (*r)[i].count
		*r = slices.Delete(*r, i, i+1)
	}
	*r = slices.Insert((*r)[:min(len(*r), recentErrorsMax-1)], 0, latest)
}

// document returns the errors in their API form, or nil if there are none.
func (r recentErrors) document() *wire.PushErrors {
	if len(r) == 0 {
		return nil
	}
	out := make(wire.PushErrors, len(r))
	for i, e := range r {
		out[i] = wire.PushError{Error: e.reason, At: text(e.at), Count: e.count}
	}
	return &out
}
