package admin

import (
	"context"
	"encoding/json"
	"sync"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/repairlog"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// scrubTimeout limits the wait for a member's scrub status.
const scrubTimeout = 2 * time.Second

// memberAsker is a Backend that can send requests to each member.
type memberAsker interface {
	AskMember(ctx context.Context, name, subject string, question []byte) ([]byte, error)
}

// showScrubs handles GET /v1/cluster/scrub.
func showScrubs(x *request.Context) (any, *errs.Error) { return askScrubs(x, "") }

// startScrubs handles POST /v1/cluster/scrub. It starts a pass on every member that responds, and does not wait for it.
func startScrubs(x *request.Context) (any, *errs.Error) { return askScrubs(x, repairlog.Start) }

func askScrubs(x *request.Context, question string) (any, *errs.Error) {
	b, ok := x.Backend.(memberAsker)
	if !ok {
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
		if m.LevelMax != 0 && m.LevelMax < feature.Level4 {
			out.Nodes[i] = wire.NodeScrub{ID: m.ID, Error: "the node runs an older release, which cannot scrub; upgrade it"}
			continue
		}
		wg.Go(func() {
			var status repairlog.Status
			raw, err := b.AskMember(ctx, m.ID, repairlog.Subject, []byte(question))
			if err == nil {
				err = json.Unmarshal(raw, &status)
			}
			if out.Nodes[i] = nodeScrubOf(m.ID, &status); err != nil {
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
