package schedule

import (
	"context"
	_ "embed"
	"net/http"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/server"
)

//go:embed reset.yaml
var resetOpenAPI []byte

// A span is the ticks from First to Last, both included.
type span struct {
	First time.Time `json:"first"`
	Last  time.Time `json:"last"`
}

// ResetExtension returns the route that resets the cluster's date with resetDate (raft.Node.ResetDate), and then resumes the schedules
// that the wrong date has left ahead. Unlike the other routes, each cell serves it itself.
func (s *Scheduler) ResetExtension(resetDate func(context.Context) (reached time.Time, err error)) server.Extension {
	handle := func(c *server.Call) (int, any, error) {
		reached, err := resetDate(c.Context())
		if err == nil {
			err = s.rewindAll(c, reached)
		}
		return http.StatusNoContent, nil, err
	}
	return server.Extension{OpenAPI: resetOpenAPI, Routes: []server.Route{
		{Method: "POST", Pattern: "/v1/cluster/reset-date", Access: server.Admin, Needs: need.Leader, Handle: handle},
	}}
}

// rewindAll rewinds each schedule whose cursor is after the leader's time.
func (s *Scheduler) rewindAll(c *server.Call, reached time.Time) error {
	var writes errgroup.Group
	writes.SetLimit(concurrency)
	for doc, err := range documents(c.Context(), s.backend, "") {
		writes.Go(func() error {
			if err == nil {
				_, _, err = retryConflicts(func() (int, any, error) { return 0, nil, s.rewind(c, doc.Key, reached) })
			}
			return err
		})
	}
	return writes.Wait()
}

func (s *Scheduler) rewind(c *server.Call, name string, reached time.Time) error {
	r, err := find(c.Context(), s.backend, name)
	if r == nil {
		return err
	}
	leader, err := s.askStatus(c.Context())
	if err != nil || !r.Cursor.After(leader.Now) {
		return err
	}
	if err := r.rewind(leader.Now, reached); err != nil {
		return err
	}
	return s.store(c, r)
}

// rewind lowers the cursor to now. The cluster's date had jumped over the time from now to reached, so the ticks that it may have
// published begin with those that were pending then.
func (r *record) rewind(now, reached time.Time) error {
	r.Cursor, r.Early = now, slices.DeleteFunc(r.Early, func(s span) bool { return !s.Last.After(now) })
	c, err := r.calendar()
	if err != nil || !r.LastDue.After(now) {
		return err
	}
	active := *r
	active.Paused = false
	first := active.pending(c, reached.Add(-commandTimeout)) // a tick is chosen before its entry gets a timestamp
	if first.After(r.LastDue) {
		first = r.LastDue
	}
	r.Early = append(r.Early, span{first, r.LastDue})
	return nil
}
