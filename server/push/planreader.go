package push

import (
	"cmp"
	"context"
	"strings"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

// planTimeout bounds the reads of a plan, which must not hold up a rollback.
const planTimeout = 5 * time.Second

// A planReader implements planner.Reader, and remembers its first failure.
type planReader struct {
	d        *Dispatcher
	ctx      context.Context
	until    time.Time
	err      error
	failures int
}

// newPlanReader leaves at least half of a request's time to its change.
func (d *Dispatcher) newPlanReader(ctx context.Context) *planReader {
	timeout := planTimeout
	if deadline, limited := ctx.Deadline(); limited {
		timeout = min(timeout, time.Until(deadline)/2)
	}
	return &planReader{d: d, ctx: ctx, until: time.Now().Add(timeout)}
}

// attempt makes one read. Its own timeout leaves time for the other cells when one is down.
func attempt[T any](r *planReader, read func(context.Context, Backend) (T, error)) (result T) {
	ctx, cancel := context.WithTimeout(r.ctx, min(askTimeout, time.Until(r.until)))
	defer cancel()
	err := ctx.Err()
	if err == nil {
		result, err = read(ctx, r.d.allCells())
	}
	if err != nil && !missing(err) {
		r.err = cmp.Or(r.err, err)
		r.failures++
	}
	return result
}

func (r *planReader) Failures() int { return r.failures }

// incomplete returns a finding if a read has failed.
func (r *planReader) incomplete() []wire.Finding {
	if r.err == nil {
		return nil
	}
	cause := errs.From(r.err).Text()
	if time.Now().After(r.until) {
		cause = "there was no time to count all messages"
	}
	return []wire.Finding{{Kind: wire.FindingIncomplete, Severity: wire.SeverityWarning, Message: "the plan is incomplete: " + cause,
		Fix: "run `tercet doctor` afterwards"}}
}

func (r *planReader) catalog() *catalog {
	return cmp.Or(attempt(r, func(ctx context.Context, _ Backend) (*catalog, error) { return load(ctx, r.d.backend) }), new(catalog))
}

func (r *planReader) schedules() []wire.PlanSchedule {
	if r.d.schedules == nil {
		return nil
	}
	return attempt(r, func(ctx context.Context, _ Backend) ([]wire.PlanSchedule, error) { return r.d.schedules(ctx) })
}

func (r *planReader) query[A any, R query.Request[A]](q R) A {
	return attempt(r, func(ctx context.Context, b Backend) (A, error) { return query.Read(ctx, b, q) })
}

func (r *planReader) Topics(pattern string) []string {
	if !strings.HasSuffix(pattern, "*") {
		return []string{pattern} // even when the time is up
	}
	return attempt(r, func(ctx context.Context, b Backend) ([]string, error) { return matches(ctx, b, pattern) })
}

func (r *planReader) Group(topic, group, deployment string) *proto.GroupInfo {
	g := r.query(query.Group{Topic: topic, Group: group, Deployment: cmp.Or(deployment, settings.Unpinned)})
	if g.Topic == "" {
		return nil
	}
	return &g
}

func (r *planReader) Left(topic, group, deployment string) wire.DrainGroup {
	return attempt(r, func(ctx context.Context, b Backend) (wire.DrainGroup, error) {
		g := wire.DrainGroup{Topic: topic, ConsumerGroup: group}
		err := countGroup(ctx, b, cmp.Or(deployment, settings.Unpinned), &g)
		return g, err
	})
}

func (r *planReader) Overlap(topic, group, deployment string, o inventory.Overlap, from uint64) (count, next uint64) {
	page := r.query(query.Overlap{Topic: topic, Group: group, Deployment: deployment, Overlap: o, From: from})
	return page.Count, page.Next
}

func (r *planReader) Unfinished(deployments []string) map[string][]inventory.Group {
	if len(deployments) == 0 {
		return nil
	}
	page := attempt(r, func(ctx context.Context, _ Backend) (*inventory.Page, error) {
		return r.d.inventory(ctx, true, deployments...)
	})
	if page == nil {
		return nil
	}
	groups := map[string][]inventory.Group{}
	for i, id := range deployments {
		groups[id] = page.Usages[i].Groups
	}
	return groups
}
