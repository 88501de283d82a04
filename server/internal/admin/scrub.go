package admin

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/raft/repairlog"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// scrubTimeout limits the wait for a member's scrub status.
const scrubTimeout = 2 * time.Second

// showScrubs handles GET /v1/cluster/scrub.
func showScrubs(x *request.Context) (any, *errs.Error) { return askScrubs(x, "") }

// startScrubs handles POST /v1/cluster/scrub. It starts a pass on every member that responds, and does not wait for it.
func startScrubs(x *request.Context) (any, *errs.Error) { return askScrubs(x, repairlog.Start) }

func askScrubs(x *request.Context, question string) (any, *errs.Error) {
	if x.Cluster == nil {
		return nil, errs.Of(errs.Unsupported)
	}
	ctx, cancel := context.WithTimeout(x.R.Context(), scrubTimeout)
	defer cancel()
	members := x.Backend.Status().Nodes
	out := wire.Scrubs{Nodes: make([]wire.NodeScrub, len(members))}
	var wg sync.WaitGroup
	for i, m := range members {
		if m.Unreachable {
			out.Nodes[i] = wire.NodeScrub{ID: m.ID, Error: "the node is unreachable"}
			continue
		}
		wg.Go(func() {
			var status repairlog.Status
			raw, err := x.Cluster.AskMember(ctx, m.ID, repairlog.Subject, []byte(question))
			if err == nil {
				err = json.Unmarshal(raw, &status)
			}
			out.Nodes[i] = nodeScrubOf(m.ID, &status)
			if err != nil {
				out.Nodes[i] = wire.NodeScrub{ID: m.ID, Error: errs.From(err).Text()}
			}
		})
	}
	wg.Wait()
	return out, nil
}

func nodeScrubOf(id string, s *repairlog.Status) wire.NodeScrub {
	n := wire.NodeScrub{ID: id, Now: s.Now.Format(time.RFC3339Nano), RepairEnabled: s.Enabled, StoredBytes: s.StoredBytes,
		Current: scrubPassOf(s.Current), Last: scrubPassOf(s.LastScrub), DamagedPacks: s.Damaged}
	for _, r := range s.Repairs {
		n.Repairs = append(n.Repairs, wire.Repair{Kind: string(r.Kind), At: r.Time.Format(time.RFC3339Nano), File: r.File, Source: r.Source, Detail: r.Detail})
	}
	return n
}

func scrubPassOf(s repairlog.Scrub) *wire.ScrubPass {
	if s.Started.IsZero() {
		return nil
	}
	p := &wire.ScrubPass{StartedAt: s.Started.Format(time.RFC3339Nano), Bytes: s.Bytes, Repaired: s.Repaired, Damaged: s.Damaged, Lost: s.Lost, Problem: s.Problem}
	if !s.Finished.IsZero() {
		p.FinishedAt = s.Finished.Format(time.RFC3339Nano)
	}
	return p
}

// declareLost handles POST /v1/cluster/lost.
func declareLost(x *request.Context) (any, *errs.Error) {
	if x.Cluster == nil {
		return nil, errs.Of(errs.Unsupported)
	}
	var q wire.DeclareLost
	if e := x.ReadJSON(&q); e != nil {
		return nil, e
	}
	members := x.Backend.Status().Nodes
	switch i := slices.IndexFunc(members, func(m raft.NodeStatus) bool { return m.ID == q.Node }); {
	case q.Node == "" || q.File == "":
		return nil, errs.New(errs.BadRequest, "node and file are required")
	case i < 0:
		return nil, errs.New(errs.NotFound, "there is no member %q", q.Node)
	case members[i].Unreachable:
		return nil, errs.New(errs.Precondition, "node %s is unreachable", q.Node)
	}
	if err := access.Check(x.R.Context()); err != nil {
		return nil, errs.From(err)
	}
	question, _ := json.Marshal(repairlog.LoseRequest{File: q.File, Force: q.Force}) // cannot fail
	var result repairlog.LoseResult
	raw, err := x.Cluster.AskMember(x.R.Context(), q.Node, repairlog.LoseSubject, question)
	if err == nil {
		err = json.Unmarshal(raw, &result)
	}
	switch {
	case err != nil && q.Force:
		return nil, errs.New(errs.OutcomeUnknown, "%s; repeat the request", errs.From(err).Text()).With(err)
	case err != nil:
		return nil, errs.From(err)
	case result.Refused != "":
		return nil, errs.New(errs.Precondition, "%s", result.Refused)
	}
	return wire.DeclaredLost{Messages: result.Messages, Removed: q.Force}, nil
}
