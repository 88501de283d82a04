package jobqueues

import (
	"context"
	_ "embed" // for the OpenAPI document
	"net/http"
	"slices"
	"strconv"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/glob"
	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/wire"
)

//go:embed openapi.yaml
var openAPI []byte

// The routes that list the queues, list the jobs of one, and retry them.
const (
	ListPath  = "/v1/job-queues"
	JobsPath  = ListPath + "/jobs"
	RetryPath = ListPath + "/retry"
)

const (
	// namesMax bounds the queues that one request names, and patternBytesMax its pattern.
	namesMax        = 100
	patternBytesMax = 256
	listedByDefault = 100
)

// Extension returns the routes.
func (m *Monitor) Extension() server.Extension {
	const operator = server.Admin | server.Monitor
	return server.Extension{OpenAPI: openAPI, Routes: []server.Route{
		{Method: http.MethodGet, Pattern: ListPath, Access: operator, Needs: need.Read, Handle: m.serveList},
		{Method: http.MethodGet, Pattern: ListPath + "/metrics", Access: operator, Needs: need.Stale, Handle: m.serveMetrics},
		{Method: http.MethodGet, Pattern: JobsPath, Access: server.Admin, Needs: need.Read, Handle: m.serveJobs},
		{Method: http.MethodPost, Pattern: RetryPath, Access: server.Admin, Needs: need.Leader, Handle: m.serveRetry},
	}}
}

// A selection is the queues that a request asks for.
type selection struct {
	names   []string
	pattern string
	dbs     []int
	// hidesNames is set if the client would learn key names that it may not list. Those that it has sent itself are no secret.
	hidesNames bool
}

func selectionOf(c *server.Call) (selection, error) {
	query, admin := c.Query(), c.Principal().Allows(server.Admin, "")
	s := selection{names: query["queue"], pattern: query.Get("match")}
	s.hidesNames = !admin && len(s.names) == 0
	for _, text := range query["db"] {
		db, err := parseDB(text)
		if err != nil {
			return s, err
		}
		if !slices.Contains(s.dbs, db) {
			s.dbs = append(s.dbs, db)
		}
	}
	switch {
	case len(s.names) > namesMax || slices.Contains(s.names, ""):
		return s, errs.New(errs.BadRequest, "queue must be a name such as bull:mail, at most %d times", namesMax)
	case query.Has("match") && (s.pattern == "" || len(s.pattern) > patternBytesMax):
		return s, errs.New(errs.BadRequest, "match must be a glob pattern such as bull:*, of at most %d bytes", patternBytesMax)
	case s.pattern != "" && !admin:
		return s, namesNeedAdmin()
	}
	return s, nil
}

func parseDB(text string) (int, error) {
	db, err := strconv.Atoi(text)
	if err != nil || db < 0 || db >= kv.Databases {
		return 0, errs.New(errs.BadRequest, "db must be a number from 0 to %d", kv.Databases-1)
	}
	return db, nil
}

// catchUp returns once this node has applied all acknowledged writes.
func (m *Monitor) catchUp(ctx context.Context) error {
	if err := m.search.Node.Ready(); err != nil {
		return err
	}
	_, err := query.Read(ctx, m.search.Node, query.DBSize{})
	return err
}

func namesNeedAdmin() error {
	return errs.New(errs.Forbidden, "the names of job queues are key names, and listing them needs the scope admin").
		WithHint("name each queue instead, as in ?queue=bull:mail&queue=celery")
}

func (s *selection) of(c *queueCounts) (queues []wire.JobQueue) {
	for _, q := range c.queues {
		if (len(s.names) == 0 || slices.Contains(s.names, q.Name)) && (s.pattern == "" || glob.Match(s.pattern, q.Name)) &&
			(s.dbs == nil || slices.Contains(s.dbs, q.DB)) {
			queues = append(queues, q)
		}
	}
	return queues
}

func (m *Monitor) serveList(c *server.Call) (int, any, error) {
	s, err := selectionOf(c)
	if err != nil {
		return 0, nil, err
	}
	limit := listedByDefault
	if query := c.Query(); query.Has("limit") {
		if limit, err = strconv.Atoi(query.Get("limit")); err != nil || limit < 0 {
			return 0, nil, errs.New(errs.BadRequest, "limit must be a whole number that is not negative")
		}
	}
	stale := c.Query().Get("stale") == "true"
	if !stale {
		if err := m.catchUp(c.Context()); err != nil {
			return 0, nil, err
		}
	}
	counts, err := m.current(c.Context(), byClient, s.names)
	if err != nil {
		return 0, nil, err
	}
	queues := s.of(counts)
	out := wire.JobQueues{CountedAt: counts.at.UTC(), Stale: stale && m.search.Node.Ready() != nil, Partial: counts.partial, NamesHidden: s.hidesNames,
		Total: len(queues), Queues: append([]wire.JobQueue{}, queues[:min(len(queues), limit)]...)}
	for _, q := range queues {
		t := &out.Totals
		t.Waiting, t.Running = t.Waiting+orZero(q.Waiting), t.Running+orZero(q.Running)
		t.Delayed, t.Failed = t.Delayed+orZero(q.Delayed), t.Failed+orZero(q.Failed)
	}
	// An autoscaler must not take a queue that is unknown for an empty one.
	missing := func(name string) bool {
		return !slices.ContainsFunc(queues, func(q wire.JobQueue) bool { return q.Name == name })
	}
	unknown := func(name string) bool {
		onUpstream := func(db int) bool { return m.search.OnUpstream != nil && m.search.OnUpstream(db, name) }
		return missing(name) && (counts.partial || s.dbs == nil && onUpstream(0) || slices.ContainsFunc(s.dbs, onUpstream))
	}
	if (!counts.partial || len(s.names) > 0) && !slices.ContainsFunc(s.names, unknown) {
		out.Depth = depthOf(queues)
	}
	if s.hidesNames {
		for i := range out.Queues {
			out.Queues[i].Name = ""
		}
	}
	return http.StatusOK, out, nil
}

// depthOf counts the jobs that need a worker now. It is unknown if the waiting jobs of a queue are.
func depthOf(queues []wire.JobQueue) count {
	depth := new(int64(0))
	for _, q := range queues {
		depth = sum(depth, new(orZero(q.Running)))
		if !q.Paused {
			depth = sum(depth, q.Waiting, &q.Overdue)
		}
	}
	return depth
}
