package jobqueues

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/sys/hostclock"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/wire"
)

const (
	// A job's texts are cut at listedBytesMax each, or at shownBytesMax if it was asked for by its ID.
	listedBytesMax = 1 << 10
	shownBytesMax  = 256 << 10
	// searchBytesMax bounds the text or ID that is searched for.
	searchBytesMax = 1 << 10
)

func (m *Monitor) serveJobs(c *server.Call) (int, any, error) {
	query := c.Query()
	search := wire.JobSearch{Queue: query.Get("queue"), ID: query.Get("id"), Text: query.Get("text"), Cursor: query.Get("cursor")}
	state, limit := query.Get("state"), listedByDefault
	if state != "" && !slices.Contains(wire.JobStates, state) {
		return 0, nil, errs.New(errs.BadRequest, "state must be one of %s", strings.Join(wire.JobStates, ", "))
	}
	var err error
	if query.Has("limit") {
		if limit, err = strconv.Atoi(query.Get("limit")); err != nil || limit < 0 || limit > wire.JobsPerPageMax {
			return 0, nil, errs.New(errs.BadRequest, "limit must be a number from 0 to %d", wire.JobsPerPageMax)
		}
	}
	if query.Has("db") {
		search.DB = new(int)
		if *search.DB, err = parseDB(query.Get("db")); err != nil {
			return 0, nil, err
		}
	}
	if err := c.AdmitPayloads(); err != nil {
		return 0, nil, err
	}
	page, err := m.takeStep(c.Context(), search, state, query.Get("stale") == "true", func(s *step) error {
		s.run(func(r *record) bool {
			if limit > 0 {
				s.out.Jobs = append(s.out.Jobs, r.describe(search.ID != ""))
			}
			return limit == 0 || len(s.out.Jobs) < limit
		})
		return nil
	})
	return http.StatusOK, page, err
}

func (m *Monitor) serveRetry(c *server.Call) (int, any, error) {
	var in wire.JobRetry
	if err := c.Decode(&in); err != nil {
		return 0, nil, err
	}
	if in.All == (in.ID != "") {
		return 0, nil, errs.New(errs.BadRequest, "give either id or all")
	}
	c.Audit("queue", strconv.Quote(cut(in.Queue, nameBytesMax)))
	page, err := m.takeStep(c.Context(), in.JobSearch, wire.JobFailed, false, func(s *step) error {
		ids, err := s.retry(c.Context())
		c.Audit("db", s.out.DB, "retried", s.out.Retried, "jobs", strconv.Quote(strings.Join(ids, " ")))
		return err
	})
	return http.StatusOK, page, err
}

// takeStep checks a search, and has do run its next step.
func (m *Monitor) takeStep(ctx context.Context, search wire.JobSearch, state string, stale bool, do func(*step) error) (page wire.JobPage, _ error) {
	at, err := parseCursor(search.Cursor)
	switch {
	case err != nil:
		return page, err
	case search.Queue == "":
		return page, errs.New(errs.BadRequest, "queue must be a name such as bull:mail")
	case max(len(search.ID), len(search.Text)) > searchBytesMax:
		return page, errs.New(errs.BadRequest, "id and text may have at most %d bytes", searchBytesMax)
	}
	if !stale {
		if err := m.catchUp(ctx); err != nil {
			return page, err
		}
	}
	p, err := m.locate(ctx, search)
	if err != nil {
		return page, err
	}
	select {
	case m.stepping <- struct{}{}:
		defer func() { <-m.stepping }()
	case <-ctx.Done():
		return page, errs.New(errs.Overloaded, "this node is busy with other searches for jobs")
	}
	s := newStep(&keys{Options: m.search.Options, db: p.db, now: hostclock.Wall()}, p, state, search, at)
	err = do(s)
	return s.result(), err
}

// locate finds a search's queue. Only a first step starts a count.
func (m *Monitor) locate(ctx context.Context, search wire.JobSearch) (p place, _ error) {
	among := func(c *queueCounts) []place {
		return slices.DeleteFunc(slices.Clone(c.places[search.Queue]), func(p place) bool { return search.DB != nil && int(p.db) != *search.DB })
	}
	m.mu.Lock()
	last := m.last
	m.mu.Unlock()
	var places []place
	if last != nil && search.Cursor != "" {
		places = among(last)
	}
	for _, afresh := range []bool{false, true} { // the queue may be newer than the last count
		if len(places) > 0 {
			break
		}
		if afresh {
			if err := m.expire(ctx); err != nil {
				return p, err
			}
		}
		counts, err := m.current(ctx, byClient, []string{search.Queue})
		if err != nil {
			return p, err
		}
		places = among(counts)
	}
	switch {
	case len(places) == 0:
		return p, errs.New(errs.NotFound, "no job queue is named %q", cut(search.Queue, nameBytesMax)).WithHint("`tercet jobs` lists the names and databases")
	case places[0].db != places[len(places)-1].db:
		return p, errs.New(errs.BadRequest, "databases %d and %d both have this queue: choose one with --db, or the parameter db", places[0].db, places[len(places)-1].db)
	default:
		return places[0], nil
	}
}

// describe returns the job as it is sent. It keeps no reference to a larger string.
func (r *record) describe(inFull bool) wire.Job {
	j, most := r.Job, listedBytesMax
	if inFull {
		most = shownBytesMax
		if r.stack != nil {
			j.Stack = r.stack()
		}
	}
	for _, text := range []*string{&j.ID, &j.Name, &j.Arguments, &j.Error, &j.Stack} {
		j.Truncated = j.Truncated || len(*text) > most
		*text = strings.Clone(displayName(cut(*text, most)))
	}
	j.CreatedAt, j.DueAt, j.StartedAt, j.FailedAt = j.CreatedAt.UTC(), j.DueAt.UTC(), j.StartedAt.UTC(), j.FailedAt.UTC()
	return j
}
